//! The proxy rewrites the upstream's URLs in response headers, so that they point to the proxy.

use super::setup::{DEAD_URL, ProxyProcess, Upstream};

#[tokio::test]
async fn urls_below_the_upstream_point_to_the_proxy() {
    let upstream = Upstream::start().await;
    let base = format!("{}/base", upstream.url);
    let proxy = ProxyProcess::start(DEAD_URL, &base, "llm/{model}", &[]).await;
    // Makes the upstream respond with the header `line`, and returns the response that the client
    // receives. `request` has extra request headers. `UP` stands for the upstream's `//host:port`,
    // and the client addresses the proxy as `localhost:9`.
    let exchange = async |request: &str, line: &str| {
        let request = format!("GET /x HTTP/1.1\r\nhost: localhost:9\r\n{request}\r\n");
        let mut client = proxy.raw(&request).await;
        let line = line.replace("UP", upstream.url.trim_start_matches("http:"));
        upstream.next().await.1.respond(307, &format!("{line}\r\n"), "").await;
        client.read().await.replace(upstream.url.trim_start_matches("http:"), "UP")
    };

    for (sent, received) in [
        ("location: http:UP/base/a%2Fb?c=%20#d", "location: http://localhost:9/a%2Fb?c=%20#d"),
        ("location: UP/base", "location: http://localhost:9/"),
        ("location: /base/a", "location: http://localhost:9/a"),
        ("operation-location: http:UP/base/a", "operation-location: http://localhost:9/a"),
        (
            "link: <http:UP/base/a?p=1,2>; rel=next, <http:UP/a>; title=\"<b>\", </base/z>",
            "link: <http://localhost:9/a?p=1,2>; rel=next, <http:UP/a>; title=\"<b>\", \
             <http://localhost:9/z>",
        ),
    ] {
        let response = exchange("", sent).await;
        assert!(response.contains(&format!("\r\n{received}\r\n")), "{response}");
    }
    // These headers pass through unchanged.
    for line in [
        "location: http:UP/basement",
        "location: http:UP/base/../a",
        "location: https:UP/base/a",
        "location: http://127.0.0.1:1/base/a",
        "location: ../a",
        "x-url: http:UP/base/a",
    ] {
        let response = exchange("", line).await;
        assert!(response.contains(&format!("\r\n{line}\r\n")), "{response}");
    }
    // Behind a TLS terminator, the rewritten URL has the scheme that the client used.
    let response = exchange("x-forwarded-proto: https\r\n", "location: /base/a").await;
    assert!(response.contains("location: https://localhost:9/a\r\n"), "{response}");
}
