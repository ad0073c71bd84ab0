//! Access to a node through proxies, from web pages, and over HTTP/2 or pipelined HTTP/1.1.

use std::time::Duration;

use axum::http::{Method, Request};
use bytes::Bytes;
use h2::client::SendRequest;
use ratequeue_test_clock::simulate;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::harness::{Client, Start, concurrency, rate};

/// Sends one request on an HTTP/2 connection, and returns the status and the JSON body.
async fn send_http2(
    mut connection: SendRequest<Bytes>,
    host: &str,
    method: Method,
    path: &str,
    body: Value,
) -> (u16, Value) {
    let request = Request::builder().method(method).uri(format!("http://{host}{path}"));
    let request = request.header("content-type", "application/json").body(()).unwrap();
    std::future::poll_fn(|cx| connection.poll_ready(cx)).await.unwrap();
    let (response, mut sending) = connection.send_request(request, false).unwrap();
    sending.send_data(body.to_string().into(), true).unwrap();

    let response = response.await.unwrap();
    let (status, mut body) = (response.status().as_u16(), response.into_body());
    let mut text = Vec::new();
    while let Some(chunk) = body.data().await {
        let chunk = chunk.unwrap();
        text.extend_from_slice(&chunk);
        body.flow_control().release_capacity(chunk.len()).unwrap();
    }
    (status, serde_json::from_slice(&text).unwrap())
}

#[tokio::test]
async fn requests_share_a_connection_over_http_2() {
    let node = Start::dev().run().await;
    node.client.create("one", concurrency(1)).await;
    let held = node.client.granted("one", json!({})).await;

    let host = node.client.address();
    let stream = TcpStream::connect(&host).await.unwrap();
    let (connection, driver) = h2::client::handshake(stream).await.unwrap();
    let driver = tokio::spawn(driver);
    let post = |path: String, body| {
        let (connection, host) = (connection.clone(), host.clone());
        async move { send_http2(connection, &host, Method::POST, &path, body).await }
    };
    let path = "/v1/resources/one/acquire".to_owned();
    let waiting = tokio::spawn(post(path, json!({"wait_ms": 20_000})));
    // The acquire waits for this release, which is sent later on the same connection.
    let path = format!("/v1/leases/{}/release", held.id());
    assert_eq!(post(path, json!({})).await.0, 200);
    let (status, lease) = waiting.await.unwrap();
    assert_eq!((status, &lease["state"]), (200, &json!("held")));

    // Many concurrent requests can share the connection too.
    let mut tasks = Vec::new();
    for _ in 0..50 {
        let (connection, host) = (connection.clone(), host.clone());
        let get = async move {
            send_http2(connection, &host, Method::GET, "/v1/resources/one", json!({})).await.0
        };
        tasks.push(tokio::spawn(get));
    }
    for task in tasks {
        assert_eq!(task.await.unwrap(), 200);
    }
    drop(connection);
    driver.await.unwrap().unwrap();
}

#[tokio::test]
async fn pipelined_requests_are_decided_in_order() {
    const SLOTS: u64 = 20;
    let node = Start::dev().run().await;
    node.client.create("r", concurrency(SLOTS)).await;

    let mut stream = TcpStream::connect(node.client.address()).await.unwrap();
    let acquire =
        "POST /v1/resources/r/acquire HTTP/1.1\r\nhost: node\r\ncontent-length: 2\r\n\r\n{}";
    let health_check = "GET /healthz HTTP/1.1\r\nhost: node\r\nconnection: close\r\n\r\n";
    let requests = acquire.repeat(usize::try_from(SLOTS).unwrap() + 1) + health_check;
    stream.write_all(requests.as_bytes()).await.unwrap();
    let mut responses = String::new();
    stream.read_to_string(&mut responses).await.unwrap();

    let status_and_token = |response: &str| {
        let token = response.split_once("\"fencing_token\":").map(|(_, rest)| rest);
        let digits = token.and_then(|rest| rest.split(|c: char| !c.is_ascii_digit()).next());
        (response[..3].to_owned(), digits.map(|digits| digits.parse::<u64>().unwrap()))
    };
    let results: Vec<_> = responses.split("HTTP/1.1 ").skip(1).map(status_and_token).collect();
    let granted = (1..=SLOTS).map(|token| ("200".to_owned(), Some(token)));
    // The last acquire is rejected, and the health check succeeds.
    let remaining = [("429".to_owned(), None), ("200".to_owned(), None)];
    assert_eq!(results, granted.chain(remaining).collect::<Vec<_>>());
}

#[tokio::test]
async fn serves_the_api_under_a_base_path() {
    let node = Start::with(&["dev", "--base-path", "/rate/queue/"]).run().await;
    let prefixed = Client::new(format!("{}/rate/queue", node.client.url()));
    prefixed.create("r", rate(5, 60_000)).await;
    prefixed.granted("r", json!({"load": 5})).await;
    let waiting = prefixed.waiting("r", json!({})).await;
    let location = format!("/rate/queue/v1/leases/{}", waiting.id());
    assert_eq!(waiting.header("location"), Some(location.as_str()));
    prefixed.get("/healthz").await.is(200);
    let page = reqwest::get(format!("{}/rate/queue", node.client.url())).await.unwrap();
    assert_eq!((page.status().as_u16(), page.url().path()), (200, "/rate/queue/"));
    // The API is still served without the prefix.
    node.client.get("/v1/resources/r").await.is(200);

    let url = format!("{}/Rate/queue", node.client.url());
    let wrong = ratequeue_api::client::Client::new(&url, None, Duration::from_secs(5));
    assert!(wrong.unwrap().cluster().await.is_err(), "the base path must be case-sensitive");
    let url = format!("{}/rate/queue", node.client.url());
    let client = ratequeue_api::client::Client::new(&url, None, Duration::from_secs(5));
    assert_eq!(client.unwrap().cluster().await.unwrap().name, "dev");
}

#[tokio::test]
async fn only_configured_cors_origins_are_allowed() {
    let origin = "https://admin.example";
    let node = Start::with(&["dev", "--cors-origin", origin]).run().await;
    let allow_origin = "access-control-allow-origin";
    let preflight_headers = [("origin", origin), ("access-control-request-method", "PUT")];
    let preflight =
        node.client.raw(Method::OPTIONS, "/v1/resources/r", &preflight_headers, Vec::new()).await;
    assert_eq!(preflight.is(200).header(allow_origin), Some(origin));

    let from = |origin| [("origin", origin), ("sec-fetch-site", "cross-site")];
    let body = || Some(json!({"limits": concurrency(1)}));
    let put = node.client.request(Method::PUT, "/v1/resources/r", &from(origin), body()).await;
    assert_eq!(put.is(201).header(allow_origin), Some(origin));
    assert!(put.header("access-control-expose-headers").unwrap().contains("location"));
    let other = from("https://evil.example");
    let rejected = node.client.request(Method::PUT, "/v1/resources/r", &other, body()).await;
    assert_eq!(rejected.problem(403, "forbidden").header(allow_origin), None);
}

#[tokio::test]
async fn a_node_without_keys_serves_no_data_to_foreign_pages() {
    let node = Start::with(&["dev", "--open-metrics", "--advertise", "box.example"]).run().await;
    let get = async |path, header| node.client.request(Method::GET, path, &[header], None).await;
    // A foreign page reaches the node either by DNS rebinding, which shows in `Host`, or with a
    // cross-site request.
    for path in ["/v1/resources", "/v1/cluster/groups/local/copy", "/metrics", "/v1/events"] {
        let rebound = get(path, ("host", "page.example:7600")).await;
        rebound.problem(403, "forbidden").assert_detail(&["Host", "--auth"]);
        get(path, ("sec-fetch-site", "cross-site")).await.problem(403, "forbidden");
    }
    // Allowed: IP addresses, localhost, names without a dot, and the advertised name.
    for host in ["127.0.0.1", "[::1]:1", "localhost:1", "rq.localhost", "rq", "Box.example:7600"] {
        get("/v1/resources", ("host", host)).await.is(200);
    }
    // Allowed: names in private domains, which a foreign page cannot register.
    for host in [
        "host.docker.internal:7600",
        "localhost.localdomain",
        "rq.test",
        "box.home.arpa",
        "rq.default.svc",
        "rq.default.svc.Cluster.Local.:7600",
    ] {
        get("/v1/resources", ("host", host)).await.is(200);
    }
    // Rejected: names that only resemble those above.
    for host in ["localhost.page.example", "rq.svc.example", "page.notinternal", "mycluster.local"]
    {
        get("/v1/resources", ("host", host)).await.is(403);
    }
    // The node's own pages are served, and health checks accept any host.
    get("/v1/resources", ("sec-fetch-site", "same-origin")).await.is(200);
    get("/readyz", ("host", "page.example")).await.is(200);
}

#[tokio::test]
async fn the_public_origin_counts_as_the_nodes_own() {
    let public = "https://rq.example";
    let node = Start::with(&["dev", "--auth=off", "--public-origin", public]).run().await;
    node.client.create("r", concurrency(1)).await;
    let patch = async |headers: &[(&str, &str)]| {
        let body = json!({"limits": concurrency(2)});
        node.client.request(Method::PATCH, "/v1/resources/r", headers, Some(body)).await
    };
    // A proxy may preserve Host or rewrite it.
    patch(&[("origin", public), ("host", "rq.example")]).await.is(200);
    patch(&[("origin", public)]).await.is(200);
    patch(&[("host", "rq.example")]).await.is(200);
    let foreign = patch(&[("origin", "https://other.example"), ("host", "rq.example")]).await;
    foreign.problem(403, "forbidden").assert_detail(&["--public-origin", "--cors-origin"]);
}

#[tokio::test]
async fn the_audit_log_shows_the_client_behind_a_trusted_proxy_only() {
    for (trusted, is_logged) in [("127.0.0.1", true), ("10.0.0.0/8", false)] {
        let node = Start::with(&["dev", "--auth=off", "--trusted-proxy", trusted]).run().await;
        let headers = [("x-forwarded-for", "192.0.2.7")];
        node.client.request(Method::DELETE, "/v1/resources/r", &headers, None).await;
        let log = node.stderr();
        assert_eq!(log.contains(r#""from":"192.0.2.7","via":"127.0.0.1:"#), is_logged, "{log}");
        assert_eq!(log.contains(r#""from":"127.0.0.1:"#), !is_logged, "{log}");
    }
}

#[tokio::test]
async fn slow_an_idle_http_2_connection_is_closed() {
    simulate!();
    let node = Start::dev().run().await;
    let host = node.client.address();
    let stream = TcpStream::connect(&host).await.unwrap();
    let (connection, driver) = h2::client::handshake(stream).await.unwrap();
    let mut driver = tokio::spawn(driver);
    assert_eq!(
        send_http2(connection.clone(), &host, Method::GET, "/v1/cluster", json!({})).await.0,
        200
    );
    // The idle timeout is 75 s, so the connection is open after 70 s, and closed after 70 + 25 s.
    assert!(
        timeout(Duration::from_secs(70), &mut driver).await.is_err(),
        "the idle connection was closed too early"
    );
    assert!(
        timeout(Duration::from_secs(25), driver).await.is_ok(),
        "the idle connection is still open"
    );
}
