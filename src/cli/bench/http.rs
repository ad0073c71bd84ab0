//! A minimal HTTP/1.1 client. A full client would take longer per request than some of the servers
//! it measures.

use std::io;
use std::ops::Range;

use ratequeue_tls::TlsStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_util::either::Either;

const HEADERS_MAX: usize = 32;
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;

pub type Stream = Either<TcpStream, TlsStream<TcpStream>>;

/// A keep-alive connection.
#[derive(Debug)]
pub struct Connection {
    stream: Stream,
    response: Vec<u8>,
    /// The last response had `Connection: close`.
    pub is_closed: bool,
}

#[derive(Debug, PartialEq)]
struct Head {
    status: u16,
    body: Range<usize>,
    closes: bool,
}

/// Encodes a request. `headers` consists of complete lines.
pub fn request(path: &str, host: &str, headers: &str, body: &str) -> Vec<u8> {
    format!(
        "POST {path} HTTP/1.1\r\nhost: {host}\r\n{headers}content-type: application/json\r\n\
         content-length: {}\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}

impl Connection {
    pub fn new(stream: Stream) -> Self {
        Self { stream, response: Vec::new(), is_closed: false }
    }

    /// Sends a request, and returns the status and body of the response.
    pub async fn call(&mut self, request: &[u8]) -> io::Result<(u16, &[u8])> {
        self.stream.write_all(request).await?;
        self.stream.flush().await?;
        self.response.clear();
        loop {
            if self.stream.read_buf(&mut self.response).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if let Some(Head { status, body, closes }) = head(&self.response)?
                && self.response.len() >= body.end
            {
                self.is_closed = closes;
                return Ok((status, self.response.get(body).unwrap_or_default()));
            }
            if self.response.len() > RESPONSE_BYTES_MAX {
                return Err(io::Error::other("the response is too long"));
            }
        }
    }
}

/// Returns `None` while the headers are incomplete.
fn head(bytes: &[u8]) -> io::Result<Option<Head>> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(start) = response.parse(bytes).map_err(io::Error::other)? else {
        return Ok(None);
    };
    let value = |name| {
        let header = response.headers.iter().find(|it| it.name.eq_ignore_ascii_case(name))?;
        std::str::from_utf8(header.value).ok()
    };
    let length = value("content-length").and_then(|text| text.parse::<usize>().ok());
    let length = length.ok_or_else(|| io::Error::other("the response has no content-length"))?;
    Ok(Some(Head {
        status: response.code.unwrap_or_default(),
        body: start..start.saturating_add(length),
        closes: value("connection").is_some_and(|text| text.eq_ignore_ascii_case("close")),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_a_response_head_once_it_is_complete() {
        let response = b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc";
        assert_eq!(head(&response[..20]).unwrap(), None);
        assert_eq!(
            head(response).unwrap(),
            Some(Head { status: 200, body: 38..41, closes: false })
        );
        assert!(head(b"HTTP/1.1 200 OK\r\n\r\n").is_err());
        assert!(head(b"SSH-2.0\r\n").is_err());
    }
}
