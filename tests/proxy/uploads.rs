//! Bodies above `--max-body` that are not prompts.

use serde_json::json;

use super::setup::{ProxyProcess, Setup, assert_rejected, send};

const FLAGS: [&str; 6] = ["--max-body", "128KiB", "--max-buffered", "128KiB", "--wait", "0"];

/// Builds a multipart form with one field and a file of 1 MB.
fn form(field: &str, value: &str) -> String {
    let part = "--b\r\nContent-Disposition: form-data; name=";
    let file = "0123456789".repeat(100_000);
    format!("{part}\"{field}\"\r\n\r\n{value}\r\n{part}\"file\"\r\n\r\n{file}\r\n--b--\r\n")
}

#[tokio::test]
async fn an_upload_is_streamed_and_takes_a_lease_if_it_has_a_resource() {
    let setup = Setup::start(&FLAGS).await;
    let fixed = ProxyProcess::start(&setup.node.url(), &setup.upstream.url, "llm/m", &FLAGS).await;
    // `held` is the number of leases during the upload. `setup.proxy` takes the resource from the
    // body's model, which the first form lacks. `fixed` always uses `llm/m`.
    for (proxy, body, held) in [
        (&setup.proxy, form("purpose", "batch"), 0),
        (&setup.proxy, form("model", "m"), 1),
        (&fixed, json!({"file": "x".repeat(1_000_000)}).to_string(), 1),
    ] {
        let response = send(proxy.chat_at("/v1/files").body(body.clone()));
        let (forwarded, peer) = setup.upstream.next().await;
        assert!(forwarded.ends_with(&body));
        setup.wait_for_stat("/held", held).await;
        peer.respond(200, "", "").await;
        assert_eq!(response.await.unwrap().status(), 200);
        setup.wait_for_stat("/held", 0).await;
    }
    assert!(!setup.proxy.log().contains("WARN"), "{}", setup.proxy.log());
}

#[tokio::test]
async fn a_chunked_upload_reaches_the_upstream_before_its_end_and_may_break_off() {
    let setup = Setup::start(&FLAGS).await;
    let head = "POST /v1/files HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n";
    let mut client = setup.proxy.raw(head).await;
    client.chunk(&form("model", "m")[..140_000]).await;
    let (forwarded, peer) = setup.upstream.next().await;
    assert!(forwarded.contains("transfer-encoding: chunked"), "{forwarded}");
    setup.wait_for_stat("/held", 1).await;

    client.write("not a chunk\r\n").await;
    assert!(client.read().await.starts_with("HTTP/1.1 400"));
    peer.assert_closed().await;
    setup.wait_for_stat("/held", 0).await;
    setup.proxy.wait_for_metric("buffered_bytes 0").await;
}

#[tokio::test]
async fn an_upload_is_rejected_if_its_model_cannot_be_read_or_no_slot_is_free() {
    let setup = Setup::start(&FLAGS).await;
    // The model comes after `--max-body` bytes of JSON, so the proxy cannot choose a resource.
    let json = format!(r#"{{"documents": "{}", "model": "m"}}"#, "x".repeat(200_000));
    assert_rejected(setup.proxy.chat_at("/v1/rerank").body(json), 413, "body-too-large", false)
        .await;

    // With the only slot taken, an upload gets a 429.
    let _holder = setup.stream("").await;
    // This client writes its whole body before it reads.
    let body = form("model", "m").repeat(8);
    let full_request =
        format!("POST /v1/files HTTP/1.1\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    assert!(setup.proxy.raw(&full_request).await.read().await.starts_with("HTTP/1.1 429"));
}
