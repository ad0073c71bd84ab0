//! Node URLs, as the CLI's client commands accept them.

use std::time::{Duration, Instant};

use ratequeue_test_clock::{bound, simulate};

use crate::harness::{Node, run};

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[tokio::test]
async fn ignores_the_proxy_environment_variables() {
    let node = Node::start().await;
    let url = node.url();
    let dead_proxy = "http://127.0.0.1:9";
    let env = [
        ("RATEQUEUE_URL", url.as_str()),
        ("HTTP_PROXY", dead_proxy),
        ("http_proxy", dead_proxy),
        ("NO_PROXY", ""),
    ];
    let output = run(&["resource", "list"], &env).await;
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
}

#[tokio::test]
async fn rejects_an_invalid_url_at_once() {
    simulate!();
    for (url, expected) in [
        ("ftp://127.0.0.1:7600", &["ftp://127.0.0.1:7600", "http://"][..]),
        ("http://127.0.0.1:7600/v1/keys", &["/v1", "path"]),
        ("http://127.0.0.1:7600?a=1", &["a=1", "query"]),
        ("http://me:secret@127.0.0.1:7600", &["user", "RATEQUEUE_API_KEY"]),
        (":7600", &["not a URL", "http://127.0.0.1:7600"]),
    ] {
        let start = Instant::now();
        let output = run(&["resource", "list"], &[("RATEQUEUE_URL", url)]).await;
        let stderr = text(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{url}: {stderr}");
        assert!(
            expected.iter().all(|part| stderr.contains(part)) && !stderr.contains("secret"),
            "{url}: {stderr}"
        );
        assert!(start.elapsed() < bound(Duration::from_secs(5)), "{url}: {:?}", start.elapsed());
    }
}
