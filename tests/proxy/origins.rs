//! Requests from web pages, and from other machines.

use std::process::Stdio;

use reqwest::RequestBuilder;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::setup::{DEAD_URL, Setup, USAGE, assert_rejected, send, with_timeout};
use crate::harness::{bare_client, ratequeue_command, run, url_in};

/// Headers that each mark a request as coming from a web page that no test allows.
const CROSS_ORIGIN_HEADERS: [(&str, &str); 5] = [
    ("origin", "http://page.example"),
    ("origin", "https://app.example:8443"),
    ("origin", "null"),
    ("origin", "none"),
    ("sec-fetch-site", "cross-site"),
];

async fn assert_forwarded(setup: &Setup, request: RequestBuilder) {
    let response = send(request);
    setup.upstream.next().await.1.respond(200, "", USAGE).await;
    assert_eq!(response.await.unwrap().status(), 200);
}

#[tokio::test]
async fn only_the_allowed_origins_use_the_quota() {
    // The first origin is normalized to `https://app.example`.
    let listed = ["--allowed-origin=https://App.example:443/", "--allowed-origin=app://notes"];
    for (flags, allowed) in [
        (&[][..], &[][..]),
        (&["--allowed-origin=none"], &[]),
        (&listed, &["https://app.example", "app://notes"]),
    ] {
        let setup = Setup::start(flags).await;
        for (name, value) in CROSS_ORIGIN_HEADERS {
            assert_rejected(setup.proxy.chat().header(name, value), 403, "forbidden-origin", false)
                .await;
        }
        assert_eq!(setup.tokens_used().await, 0);

        assert_forwarded(&setup, setup.proxy.chat()).await;
        for origin in allowed {
            let request = setup.proxy.chat().header("sec-fetch-site", "cross-site");
            assert_forwarded(&setup, request.header("origin", *origin)).await;
        }
        assert!(!setup.proxy.log().contains("WARN"), "{}", setup.proxy.log());
    }
}

#[tokio::test]
async fn a_loopback_proxy_accepts_only_local_and_listed_hosts() {
    let setup = Setup::start(&["--allowed-origin=https://app.example"]).await;
    let rebound = |request: RequestBuilder| request.header("host", "page.example:8787");
    for request in [setup.proxy.chat(), setup.proxy.get("/_ratequeue/metrics")] {
        assert_rejected(rebound(request), 403, "forbidden-origin", false).await;
    }
    assert_eq!(setup.tokens_used().await, 0);

    assert_eq!(rebound(setup.proxy.get("/_ratequeue/healthz")).send().await.unwrap().status(), 200);
    for host in ["localhost:8787", "proxy", "host.docker.internal:8787", "App.example:8787"] {
        assert_forwarded(&setup, setup.proxy.chat().header("host", host)).await;
    }
}

#[tokio::test]
async fn a_public_address_needs_insecure_and_has_any_name() {
    let args = ["proxy", "--upstream", DEAD_URL, "--resource", "r", "--url", DEAD_URL, "--listen"];
    for listen in [":0", "0.0.0.0:0"] {
        // A node's variable does not apply to the proxy.
        let output = run(&[&args[..], &[listen]].concat(), &[("RATEQUEUE_INSECURE", "true")]).await;
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && stderr.contains("--insecure"), "{output:?}");
    }

    let mut command = ratequeue_command();
    let mut proxy =
        command.args(args).args([":0", "--insecure"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(proxy.stdout.take().unwrap()).lines();
    let url = url_in(&with_timeout(lines.next_line()).await.unwrap().unwrap()).unwrap();
    let url = format!("{}/_ratequeue/metrics", url.replace("0.0.0.0", "127.0.0.1"));
    let request = || bare_client().get(&url).header("host", "proxy.example");
    assert_eq!(request().send().await.unwrap().status(), 200);
    let rebound = request().header("origin", "http://proxy.example");
    assert_rejected(rebound, 403, "forbidden-origin", false).await;
}
