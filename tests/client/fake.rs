//! Parts of a fake node: its port, and the requests that it gets. A server of HTTP would not break
//! the protocol when it is told to.

use std::collections::BTreeMap;
use std::io;

use serde_json::{Map, Value};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};

/// The cases in a file of `sdk/conformance`.
pub fn conformance(file: &str) -> Vec<Value> {
    let path = format!("{}/sdk/conformance/{file}", env!("CARGO_MANIFEST_DIR"));
    serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap()
}

/// A port and its URL. It refuses connections until it is given to [`listen`].
pub fn port() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let url = format!("http://{}", socket.local_addr().unwrap());
    (socket, url)
}

/// Serves each connection in a task. One that fails has been hung up.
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
    /// By their names in lower case.
    pub headers: BTreeMap<String, String>,
    pub body: Map<String, Value>,
}

impl Request {
    /// The next one; none when the connection has ended.
    pub async fn read(stream: &mut BufReader<TcpStream>) -> io::Result<Option<Self>> {
        let mut first = String::new();
        stream.read_line(&mut first).await?;
        let [method, path, _] = first.split(' ').collect::<Vec<_>>()[..] else { return Ok(None) };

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

    /// What all acquires of one call have in common: the key, and the body without `hold_ms`.
    pub fn call(&self) -> (String, String) {
        let mut body = self.body.clone();
        body.remove("hold_ms");
        (self.headers["idempotency-key"].clone(), Value::Object(body).to_string())
    }
}
