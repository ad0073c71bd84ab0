//! Requests from web pages.

use reqwest::RequestBuilder;

use super::setup::{Setup, USAGE, assert_rejected, send};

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
        (&["--allowed-origin=none"][..], &[][..]),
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
async fn cross_origin_requests_are_forwarded_by_default_with_one_warning() {
    let setup = Setup::start(&[]).await;
    assert_forwarded(&setup, setup.proxy.chat()).await;
    assert!(!setup.proxy.log().contains("--allowed-origin"));
    for (name, value) in CROSS_ORIGIN_HEADERS {
        assert_forwarded(&setup, setup.proxy.chat().header(name, value)).await;
    }
    setup.proxy.assert_logged_once("--allowed-origin").await;
}
