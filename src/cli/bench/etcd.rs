//! An etcd client that puts a small value, the minimum cost of a counter or a lock.

use std::io;

use axum::http::{Request, header};
use bytes::{BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use tokio::net::TcpStream;

/// An encoded `etcdserverpb.PutRequest` with a key and a value.
const PUT: &[u8] = b"\x0a\x0fratequeue-bench\x12\x04used";

/// A gRPC connection.
#[derive(Debug)]
pub struct Connection {
    sender: SendRequest<Bytes>,
    url: String,
}

impl Connection {
    pub async fn new(stream: TcpStream) -> io::Result<Self> {
        let url = format!("http://{}/etcdserverpb.KV/Put", stream.peer_addr()?);
        let (sender, connection) = h2::client::handshake(stream).await.map_err(io::Error::other)?;
        // The task ends with the sender, and its errors surface in the requests.
        tokio::spawn(async move { drop(connection.await) });
        Ok(Self { sender, url })
    }

    /// Puts the value, and returns true on success.
    pub async fn call(&mut self) -> io::Result<bool> {
        let request = Request::post(&self.url)
            .header(header::CONTENT_TYPE, "application/grpc")
            .header(header::TE, "trailers")
            .body(())
            .map_err(io::Error::other)?;
        // The gRPC prefix: an uncompressed flag and the length.
        let mut message = BytesMut::with_capacity(5 + PUT.len());
        message.put_u8(0);
        message.put_u32(u32::try_from(PUT.len()).unwrap_or_default());
        message.put_slice(PUT);

        let mut sender = self.sender.clone().ready().await.map_err(io::Error::other)?;
        let (response, mut body) = sender.send_request(request, false).map_err(io::Error::other)?;
        body.send_data(message.freeze(), true).map_err(io::Error::other)?;

        let mut response = response.await.map_err(io::Error::other)?.into_body();
        while let Some(data) = response.data().await {
            let data = data.map_err(io::Error::other)?;
            response.flow_control().release_capacity(data.len()).map_err(io::Error::other)?;
        }
        let trailers = response.trailers().await.map_err(io::Error::other)?;
        Ok(trailers.is_some_and(|trailers| {
            trailers.get("grpc-status").is_some_and(|status| status == "0")
        }))
    }
}
