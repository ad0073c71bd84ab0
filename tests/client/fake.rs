//! Building blocks for fake nodes, on raw sockets. An HTTP server library could not break the
//! protocol on demand.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};

/// Binds a port, and returns it with its URL. Connections are refused until the socket is passed to
/// [`listen`].
pub fn bind_port() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let url = format!("http://{}", socket.local_addr().unwrap());
    (socket, url)
}

/// Serves each connection in a task. I/O errors are ignored: they mean that the client
/// disconnected.
pub fn listen<F>(socket: TcpSocket, serve: impl Fn(TcpStream) -> F + Send + 'static)
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let listener = socket.listen(64).unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
}

#[derive(Debug)]
pub struct Request {
    pub method: String,
    pub path: String,
    /// The headers, by lowercase name.
    pub headers: BTreeMap<String, String>,
    pub body: Map<String, Value>,
}

impl Request {
    /// Reads the next request. Returns `None` if the connection has closed.
    pub async fn read(stream: &mut BufReader<TcpStream>) -> io::Result<Option<Self>> {
        let mut request_line = String::new();
        stream.read_line(&mut request_line).await?;
        let [method, path, _] = request_line.split(' ').collect::<Vec<_>>()[..] else {
            return Ok(None);
        };

        let mut headers = BTreeMap::new();
        loop {
            let mut line = String::new();
            stream.read_line(&mut line).await?;
            let Some((name, value)) = line.trim().split_once(": ") else { break };
            headers.insert(name.to_lowercase(), value.to_owned());
        }

        let mut body = vec![0; headers.get("content-length").map_or(0, |n| n.parse().unwrap())];
        stream.read_exact(&mut body).await?;
        let body = serde_json::from_slice(&body).unwrap_or_default();
        Ok(Some(Self { method: method.to_owned(), path: path.to_owned(), headers, body }))
    }
}

/// The requests that a [`serve`] node has received.
pub type Log = Arc<Mutex<Vec<Request>>>;

/// Starts a node that responds with the status and body that `respond` returns. A string body is
/// sent as it is.
pub fn serve(respond: impl Fn(&Request) -> (u16, Value) + Send + Sync + 'static) -> (String, Log) {
    let ((socket, url), respond, log) = (bind_port(), Arc::new(respond), Log::default());
    let received = Arc::clone(&log);
    listen(socket, move |stream| {
        let (respond, log) = (Arc::clone(&respond), Arc::clone(&received));
        async move {
            let mut stream = BufReader::new(stream);
            while let Some(request) = Request::read(&mut stream).await? {
                let (status, body) = respond(&request);
                log.lock().push(request);
                let body = body.as_str().map_or_else(|| body.to_string(), str::to_owned);
                let head = format!("HTTP/1.1 {status} X\r\ncontent-length: {}", body.len());
                stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await?;
            }
            Ok(())
        }
    });
    (url, log)
}

/// An error response with this status and code.
pub fn problem(status: u16, code: &str) -> (u16, Value) {
    let kind = format!("/problems/{code}");
    (status, json!({"type": kind, "title": "t", "status": status, "code": code, "detail": "d"}))
}
