//! Calls over HTTP/1.1, one after the other on a connection. No more than this measures: a client of
//! a library would take more time for a call than some servers do.

use std::io;

use ratequeue_tls::TlsStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_util::either::Either;

/// Headers of an answer.
const HEADERS_MAX: usize = 32;
/// Bytes of an answer.
const ANSWER_BYTES_MAX: usize = 1024 * 1024;

/// A stream in plain text, or over TLS.
pub type Stream = Either<TcpStream, TlsStream<TcpStream>>;

/// A connection that is kept open.
#[derive(Debug)]
pub struct Connection {
    stream: Stream,
    answer: Vec<u8>,
}

/// The bytes of a call.
pub fn request(path: &str, host: &str, authorization: &str, body: &str) -> Vec<u8> {
    format!(
        "POST {path} HTTP/1.1\r\nhost: {host}\r\n{authorization}content-type: application/json\r\n\
         content-length: {}\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}

impl Connection {
    pub fn new(stream: Stream) -> Self {
        Self { stream, answer: Vec::new() }
    }

    /// Makes a call; gives the status and the body of its answer.
    pub async fn call(&mut self, request: &[u8]) -> io::Result<(u16, &[u8])> {
        self.stream.write_all(request).await?;
        self.stream.flush().await?;
        self.answer.clear();
        loop {
            if self.stream.read_buf(&mut self.answer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if let Some((status, body)) = head(&self.answer)?
                && self.answer.len() >= body.end
            {
                return Ok((status, self.answer.get(body).unwrap_or_default()));
            }
            if self.answer.len() > ANSWER_BYTES_MAX {
                return Err(io::Error::other("the answer is too long"));
            }
        }
    }
}

/// The status of an answer, and where its body is; `None` until its head is there.
fn head(answer: &[u8]) -> io::Result<Option<(u16, std::ops::Range<usize>)>> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(start) = response.parse(answer).map_err(io::Error::other)?
    else {
        return Ok(None);
    };
    let length =
        response.headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-length"));
    let length =
        length.and_then(|header| std::str::from_utf8(header.value).ok()?.parse::<usize>().ok());
    let length =
        length.ok_or_else(|| io::Error::other("the answer does not say how long it is"))?;
    Ok(Some((response.code.unwrap_or_default(), start..start.saturating_add(length))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_whole_once_its_body_is_there() {
        let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc";
        assert_eq!(head(&answer[..20]).unwrap(), None);
        assert_eq!(head(answer).unwrap(), Some((200, 38..41)));
        assert!(head(b"HTTP/1.1 200 OK\r\n\r\n").is_err());
        assert!(head(b"SSH-2.0\r\n").is_err());
    }
}
