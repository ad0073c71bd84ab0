//! A Redis client that runs a rate limit script.

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const SCRIPT: &str = include_str!("gcra.lua");
/// Ten million requests per second with a one-second burst, which is never reached.
const LIMIT: [&str; 2] = ["0.1", "1000000"];

/// A connection with the script loaded.
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    request: Vec<u8>,
    response: Vec<u8>,
    waits: bool,
}

/// Encodes a command in RESP.
fn command(words: &[&str]) -> Vec<u8> {
    let mut text = format!("*{}\r\n", words.len());
    for word in words {
        text += &format!("${}\r\n{word}\r\n", word.len());
    }
    text.into_bytes()
}

impl Connection {
    /// Loads the script. If `waits`, each request also waits for one replica.
    pub async fn new(stream: TcpStream, waits: bool) -> io::Result<Self> {
        let request = command(&["SCRIPT", "LOAD", SCRIPT]);
        let mut connection = Self { stream, request, response: Vec::new(), waits };
        let loaded = connection.ask(2).await?;
        let script = loaded.lines().nth(1).unwrap_or_default();
        connection.request =
            command(&["EVALSHA", script, "1", "ratequeue-bench", LIMIT[0], LIMIT[1]]);
        if waits {
            // Pipelined, so that waiting costs no second round trip.
            connection.request.extend(command(&["WAIT", "1", "0"]));
        }
        Ok(connection)
    }

    /// Runs the script, and returns true if the request is allowed.
    pub async fn call(&mut self) -> io::Result<bool> {
        let waits = self.waits;
        let mut lines = self.ask(1 + usize::from(waits)).await?.lines();
        Ok(lines.next() == Some(":1") && (!waits || lines.next().is_some_and(|acks| acks != ":0")))
    }

    /// Sends the request, and returns a response of `lines` lines.
    async fn ask(&mut self, lines: usize) -> io::Result<&str> {
        self.stream.write_all(&self.request).await?;
        self.response.clear();
        loop {
            if self.stream.read_buf(&mut self.response).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let is_error = self.response.starts_with(b"-");
            let ends = self.response.iter().filter(|byte| **byte == b'\n').count();
            if ends >= lines || is_error && ends > 0 {
                break;
            }
        }
        let response = std::str::from_utf8(&self.response).map_err(io::Error::other)?;
        if response.starts_with('-') {
            Err(io::Error::other(response.trim_end()))
        } else {
            Ok(response)
        }
    }
}
