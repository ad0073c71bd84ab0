//! The proxy process, and an upstream whose responses a test writes byte by byte. A test that only
//! needs a provider's responses belongs in `sdk/conformance`.

use std::fs::{self, File};
use std::process::Stdio;
use std::time::Duration;

use reqwest::{RequestBuilder, Response};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Child;
use tokio::task::JoinHandle;

use crate::harness::{
    Client, Node, TestDir, bare_client, eventually, ratequeue_command, signal, url_in,
};

/// A privileged port on which nothing listens.
pub const DEAD_URL: &str = "http://127.0.0.1:1";
/// A request with 10 tokens of input and at most 500 of output. Its first estimate is 210 tokens:
/// the input, and 200 of output, which the proxy assumes until it has seen a response.
pub const CHAT: &str = r#"{"model": "m", "max_tokens": 500, "messages": [{"content": "a private prompt that is forty bytes big"}]}"#;
/// A response body that reports 42 tokens of usage.
pub const USAGE: &str = r#"{"usage": {"prompt_tokens": 12, "completion_tokens": 30}}"#;
/// The head of a streamed response, without the blank line that ends it.
const STREAM_HEAD: &str =
    "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n";

pub async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(30), future).await.expect("timed out")
}

/// `ratequeue proxy` as a child process.
pub struct ProxyProcess {
    child: Child,
    dir: TestDir,
    http: reqwest::Client,
    pub url: String,
}

impl ProxyProcess {
    /// Starts a proxy. `nodes` is a comma-separated list of RateQueue URLs, and `resource` is a
    /// name that may contain `{model}`.
    pub async fn start(nodes: &str, upstream: &str, resource: &str, flags: &[&str]) -> Self {
        let dir = TestDir::new();
        let mut child = ratequeue_command()
            .args(["proxy", "--listen", "127.0.0.1:0", "--upstream", upstream])
            .args(["--resource", resource])
            .args(flags)
            .env("RATEQUEUE_URL", nodes)
            .stdout(Stdio::piped())
            .stderr(File::create(dir.path().join("log")).unwrap())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let line = with_timeout(lines.next_line()).await.unwrap().unwrap_or_default();
        let mut proxy = Self { child, dir, http: bare_client(), url: String::new() };
        proxy.url = url_in(&line).unwrap_or_else(|| panic!("no URL: {}", proxy.log()));
        proxy
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap()
    }

    /// Waits for a text in the log, which another thread writes, and asserts that it occurs once.
    pub async fn assert_logged_once(&self, text: &str) {
        let log =
            eventually(text, async || Some(self.log()).filter(|log| log.contains(text))).await;
        assert_eq!(log.matches(text).count(), 1, "{log}");
    }

    pub fn get(&self, path: &str) -> RequestBuilder {
        self.http.get(format!("{}{path}", self.url))
    }

    /// Builds a chat completion request with the body [`CHAT`].
    pub fn chat(&self) -> RequestBuilder {
        self.chat_at("/v1/chat/completions")
    }

    pub fn chat_at(&self, path: &str) -> RequestBuilder {
        self.http.post(format!("{}{path}", self.url)).body(CHAT)
    }

    /// Opens a connection and writes raw bytes to it.
    pub async fn raw(&self, request: &str) -> Peer {
        let stream = TcpStream::connect(self.url.trim_start_matches("http://")).await.unwrap();
        let mut peer = Peer(BufReader::new(stream));
        peer.write(request).await;
        peer
    }

    /// Sends [`CHAT`] on a raw connection, which the test can drop to disconnect.
    pub async fn raw_chat(&self) -> Peer {
        let length = CHAT.len();
        self.raw(&format!(
            "POST /v1/completions HTTP/1.1\r\ncontent-length: {length}\r\n\r\n{CHAT}"
        ))
        .await
    }

    /// Waits until the proxy's metrics contain this line, given without the prefix
    /// `ratequeue_proxy_`.
    pub async fn wait_for_metric(&self, line: &str) {
        let line = format!("ratequeue_proxy_{line}\n");
        eventually(&line, || async {
            let text = self.get("/_ratequeue/metrics").send().await.unwrap().text().await.unwrap();
            text.contains(&line).then_some(())
        })
        .await;
    }

    pub fn terminate(&self) {
        signal(&self.child, Signal::TERM);
    }

    pub async fn assert_clean_exit(&mut self) {
        assert!(with_timeout(self.child.wait()).await.unwrap().success(), "{}", self.log());
    }
}

/// One end of an HTTP connection.
pub struct Peer(BufReader<TcpStream>);

impl Peer {
    pub async fn write(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.write_all(bytes.as_ref()).await.unwrap();
    }

    /// Writes one chunk of a chunked body. An empty `text` ends the body.
    pub async fn chunk(&mut self, text: &str) {
        self.write(format!("{:x}\r\n{text}\r\n", text.len())).await;
    }

    /// Reads a message, whose body has a `content-length` or is empty.
    pub async fn read(&mut self) -> String {
        let mut text = String::new();
        while !text.ends_with("\r\n\r\n") {
            assert_ne!(
                with_timeout(self.0.read_line(&mut text)).await.unwrap(),
                0,
                "closed: {text}"
            );
        }
        let length = text.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        with_timeout(self.0.read_exact(&mut body)).await.unwrap();
        text + str::from_utf8(&body).unwrap()
    }

    /// Responds and closes the connection. Each of `headers` ends with CRLF.
    pub async fn respond(mut self, status: u16, headers: &str, body: impl AsRef<[u8]>) {
        let length = body.as_ref().len();
        let head = format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {length}");
        self.write([head.as_bytes(), b"\r\n", headers.as_bytes(), b"\r\n", body.as_ref()].concat())
            .await;
    }

    /// Waits until the other end closes the connection, and panics if it does not.
    pub async fn assert_closed(mut self) {
        let _ = with_timeout(self.0.read_to_end(&mut Vec::new())).await;
    }
}

/// A fake provider. The test accepts each request and writes its response.
pub struct Upstream {
    listener: TcpListener,
    pub url: String,
}

impl Upstream {
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self { url: format!("http://{}", listener.local_addr().unwrap()), listener }
    }

    /// Waits for the next request. Returns its text, and the connection on which to respond.
    pub async fn next(&self) -> (String, Peer) {
        let mut peer = Peer(BufReader::new(with_timeout(self.listener.accept()).await.unwrap().0));
        (peer.read().await, peer)
    }
}

/// A node with the resource `llm/m`, and a proxy for `llm/{model}`.
pub struct Setup {
    pub node: Node,
    pub upstream: Upstream,
    pub proxy: ProxyProcess,
}

/// The resource `llm/m`, encoded for a URL path.
pub const RESOURCE: &str = "llm%2Fm";

impl Setup {
    /// Starts the node, the upstream, and a proxy with these flags. The resource has one slot, so a
    /// second concurrent request must wait.
    pub async fn start(flags: &[&str]) -> Self {
        let (node, upstream) = (Node::start().await, Upstream::start().await);
        let limits = json!({
            "slots": {"kind": "concurrency", "quota": 1},
            "rpm": {"kind": "rate", "quota": 100, "window_ms": 60_000, "cost": "one"},
            "tokens": {"kind": "rate", "quota": 10_000, "window_ms": 3_600_000},
        });
        node.client
            .put(&format!("/v1/resources/{RESOURCE}"), json!({"limits": limits}))
            .await
            .is(201);
        let proxy = ProxyProcess::start(&node.url(), &upstream.url, "llm/{model}", flags).await;
        Self { node, upstream, proxy }
    }

    /// Changes the resource.
    pub async fn patch(&self, patch: Value) {
        self.node.client.patch(&format!("/v1/resources/{RESOURCE}"), patch).await.is(200);
    }

    /// Sends `request`, and makes the upstream respond with 200, `headers` and `body`. Returns the
    /// load that the proxy acquired from `llm/{model}`, once the lease has been released.
    pub async fn load_of(
        &self,
        model: &str,
        request: RequestBuilder,
        headers: &str,
        body: &str,
    ) -> Value {
        let (resource, response) = (format!("llm%2F{model}"), send(request));
        let (_, peer) = self.upstream.next().await;
        let mut leases = self.node.client.leases(&resource, "held").await;
        peer.respond(200, headers, body).await;
        assert_eq!(response.await.unwrap().text().await.unwrap(), body);
        wait_for_stat(&self.node.client, &resource, "/held", 0).await;
        leases[0]["load"].take()
    }

    /// Sends a chat request, makes the upstream respond as given, and returns the proxy's response.
    pub async fn exchange(&self, status: u16, headers: &str, body: impl AsRef<[u8]>) -> Response {
        let response = send(self.proxy.chat());
        self.upstream.next().await.1.respond(status, headers, body).await;
        response.await.unwrap()
    }

    /// Sends a chat request, and starts a streamed response. Each of `headers` ends with CRLF.
    /// Returns the client's response and the upstream's connection. The request holds its lease
    /// until the stream ends.
    pub async fn stream(&self, headers: &str) -> (Response, Peer) {
        let response = send(self.proxy.chat());
        let (_, mut peer) = self.upstream.next().await;
        peer.write(format!("{STREAM_HEAD}connection: close\r\n{headers}\r\n")).await;
        (response.await.unwrap(), peer)
    }

    /// Waits until a field of the stats has this value, and returns the stats.
    pub async fn wait_for_stat(&self, pointer: &str, value: u64) -> Value {
        wait_for_stat(&self.node.client, RESOURCE, pointer, value).await
    }

    /// Returns the tokens that are charged once no lease is held.
    pub async fn tokens_used(&self) -> Value {
        self.wait_for_stat("/held", 0).await["limits"]["tokens"]["used"].clone()
    }
}

/// Waits until the field of the stats at the JSON `pointer` has this value, and returns the stats.
pub async fn wait_for_stat(node: &Client, resource: &str, pointer: &str, value: u64) -> Value {
    eventually(&format!("{pointer} is {value}"), || async {
        let stats = node.get(&format!("/v1/resources/{resource}/stats")).await.body;
        (stats.pointer(pointer) == Some(&json!(value))).then_some(stats)
    })
    .await
}

/// Sends a request in a task, so that the test can act as the upstream in the meantime.
pub fn send(request: RequestBuilder) -> JoinHandle<Response> {
    tokio::spawn(async move { with_timeout(request.send()).await.unwrap() })
}

/// Sends a request, asserts that the proxy itself rejects it with this status, error code and
/// `x-should-retry` value, and returns the response body.
pub async fn assert_rejected(
    request: RequestBuilder,
    status: u16,
    code: &str,
    retry: bool,
) -> Value {
    let response = send(request).await.unwrap();
    let headers = response.headers().clone();
    assert_eq!(response.status(), status, "{headers:?}");
    assert_eq!(headers["ratequeue-error"], code);
    assert_eq!(headers["x-should-retry"], retry.to_string());
    response.json().await.unwrap()
}
