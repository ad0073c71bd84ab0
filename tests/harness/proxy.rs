//! A load balancer between a client and a node, which can delay or drop responses and close idle
//! connections.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};

/// The size of the forwarding buffer.
const BUFFER: usize = 16 * 1024;

/// The faults that currently apply to connections.
#[derive(Debug, Clone, Copy, Default)]
struct Rules {
    idle_max: Option<Duration>,
    response_delay: Duration,
    /// True if the node's responses are dropped.
    is_mute: bool,
    /// Requests that contain this text get a 503.
    unavailable: Option<&'static str>,
}

#[derive(Debug)]
struct Shared {
    /// The node's URL.
    node: Mutex<String>,
    rules: Mutex<Rules>,
    /// The number of forwarded requests.
    calls: AtomicUsize,
    /// The number of requests that the idle timeout ended before their response.
    cuts: AtomicUsize,
}

/// A running proxy. Dropping it closes every connection.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    shared: Arc<Shared>,
    accepting: AbortHandle,
}

impl Proxy {
    /// Starts a proxy that forwards everything to the node at this URL.
    pub async fn start(node: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let shared = Arc::new(Shared {
            node: Mutex::new(node.to_owned()),
            rules: Mutex::default(),
            calls: AtomicUsize::new(0),
            cuts: AtomicUsize::new(0),
        });

        let accepting = tokio::spawn(accept(listener, Arc::clone(&shared))).abort_handle();
        Self { address, shared, accepting }
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Forwards new connections to the node at this URL.
    pub fn set_url(&self, node: String) {
        *self.shared.node.lock() = node;
    }

    /// Ends connections that have been idle for `idle_max`.
    pub fn cut_idle(&self, idle_max: Duration) {
        self.shared.rules.lock().idle_max = Some(idle_max);
    }

    /// Delays every response.
    pub fn delay_answers(&self, delay: Duration) {
        self.shared.rules.lock().response_delay = delay;
    }

    /// Starts or stops dropping the node's responses.
    pub fn mute(&self, is_mute: bool) {
        self.shared.rules.lock().is_mute = is_mute;
    }

    /// Responds with 503 to the requests that contain this text.
    pub fn fail_requests_with(&self, text: &'static str) {
        self.shared.rules.lock().unavailable = Some(text);
    }

    /// Returns the number of forwarded requests.
    pub fn calls(&self) -> usize {
        self.shared.calls.load(Ordering::SeqCst)
    }

    /// Returns the number of requests that were ended before their response.
    pub fn cuts(&self) -> usize {
        self.shared.cuts.load(Ordering::SeqCst)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

async fn accept(listener: TcpListener, shared: Arc<Shared>) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        let shared = Arc::clone(&shared);
        connections.spawn(async move {
            // A disconnect on either side ends the connection.
            let _ = forward(client, &shared).await;
        });
    }
}

/// Forwards one connection. Responds with 502 if the node is unreachable.
async fn forward(mut client: TcpStream, shared: &Shared) -> std::io::Result<()> {
    let address = shared.node.lock().trim_start_matches("http://").to_owned();
    let Ok(mut node) = TcpStream::connect(address).await else {
        let mut request = vec![0; BUFFER];
        return match client.read(&mut request).await? {
            0 => Ok(()),
            _ => respond_with_error(&mut client, "502 Bad Gateway").await,
        };
    };

    let (mut request, mut response) = (vec![0; BUFFER], vec![0; BUFFER]);
    // False while a request awaits its response. Bytes that the client sends while this is true
    // start a new request.
    let mut has_response = true;
    loop {
        let idle_max = shared.rules.lock().idle_max;
        tokio::select! {
            read = client.read(&mut request) => {
                let read = read?;
                if read == 0 {
                    return Ok(());
                }
                let unavailable = shared.rules.lock().unavailable;
                if unavailable.is_some_and(|text| String::from_utf8_lossy(&request[..read]).contains(text)) {
                    return respond_with_error(&mut client, "503 Service Unavailable").await;
                }
                shared.calls.fetch_add(usize::from(has_response), Ordering::SeqCst);
                has_response = false;
                node.write_all(&request[..read]).await?;
            }
            read = node.read(&mut response) => {
                let read = read?;
                if read == 0 {
                    return Ok(());
                }
                let Rules { response_delay, is_mute, .. } = *shared.rules.lock();
                tokio::time::sleep(response_delay).await;
                if !is_mute {
                    client.write_all(&response[..read]).await?;
                    has_response = true;
                }
            }
            () = idle(idle_max) => {
                shared.cuts.fetch_add(usize::from(!has_response), Ordering::SeqCst);
                return Ok(());
            }
        }
    }
}

/// Resolves after the idle timeout, or never if there is none.
async fn idle(idle_max: Option<Duration>) {
    match idle_max {
        Some(idle_max) => tokio::time::sleep(idle_max).await,
        None => std::future::pending().await,
    }
}

/// Responds as proxies do: with HTML, and by closing the connection.
async fn respond_with_error(client: &mut TcpStream, status: &str) -> std::io::Result<()> {
    let body = format!("<html><h1>{status}</h1></html>");
    let head = format!("HTTP/1.1 {status}\r\ncontent-type: text/html\r\nconnection: close");
    client
        .write_all(format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes())
        .await?;
    client.shutdown().await
}
