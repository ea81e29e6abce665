//! HTTP/1 over a plain socket, for clients and upstreams. An HTTP library would hide or repair the bytes that these
//! tests are about.

use std::{fmt, io};

use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    net::TcpStream,
    time::timeout,
};

use super::WAIT_MAX;

/// The end of a chunked body.
pub const LAST_CHUNK: &str = "0\r\n\r\n";

/// A request or a response.
#[derive(Clone)]
pub struct HttpMessage {
    /// The request line or the status line.
    pub line: String,
    /// The headers, with names in lower case.
    headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl HttpMessage {
    pub fn status(&self) -> u16 {
        self.target().parse().unwrap()
    }

    /// The path and the query of a request.
    pub fn target(&self) -> &str {
        self.line.split(' ').nth(1).unwrap()
    }

    /// Returns the values of all headers with this name, joined by commas, or an empty string if there is none.
    pub fn header(&self, name: &str) -> String {
        let lines = self.headers.iter().filter(|(own, _)| own == name);
        lines.map(|(_, value)| value.as_str()).collect::<Vec<_>>().join(", ")
    }

    /// Returns whether a comma-separated header contains this element, ignoring case.
    pub fn lists(&self, name: &str, element: &str) -> bool {
        self.header(name).split(',').any(|own| own.trim().eq_ignore_ascii_case(element))
    }

    pub fn text(&self) -> &str {
        str::from_utf8(&self.body).unwrap()
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error} in {self:?}"))
    }

    #[track_caller]
    pub fn expect_status(self, status: u16) -> HttpMessage {
        assert_eq!(self.status(), status, "{self:?}");
        self
    }

    /// Asserts the value of a header. An empty value means that the header must be absent.
    #[track_caller]
    pub fn expect_header(self, name: &str, value: &str) -> HttpMessage {
        assert_eq!(self.header(name), value, "{name} of {self:?}");
        self
    }

    #[track_caller]
    pub fn expect_problem(self, status: u16, code: &str) -> HttpMessage {
        assert!(self.status() == status && self.json()["code"] == code, "expected {status} {code}: {self:?}");
        self
    }

    #[track_caller]
    pub fn expect_replay(self, body: &str) -> HttpMessage {
        assert!(self.header("idempotent-replayed") == "true" && self.text() == body, "expected a replay: {self:?}");
        self
    }
}

impl fmt::Debug for HttpMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let start = String::from_utf8_lossy(&self.body[..self.body.len().min(500)]);
        write!(f, "{} {:?} {start}", self.line, self.headers)
    }
}

pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

/// One end of a connection. A read fails if the connection ends early, and panics if the other end stays silent.
pub struct RawConnection(BufReader<Box<dyn Socket>>);

impl RawConnection {
    pub fn new(socket: impl Socket + 'static) -> RawConnection {
        RawConnection(BufReader::new(Box::new(socket)))
    }

    pub async fn connect(url: &str) -> RawConnection {
        RawConnection::new(TcpStream::connect(url.strip_prefix("http://").unwrap()).await.unwrap())
    }

    pub async fn write(&mut self, text: &str) {
        self.write_bytes(text.as_bytes()).await;
    }

    /// Writes bytes, and ignores a closed connection, because the next read shows it.
    pub async fn write_bytes(&mut self, bytes: &[u8]) {
        if self.0.write_all(bytes).await.is_ok() {
            let _ = self.0.flush().await;
        }
    }

    /// Waits, however long it takes, until a byte comes or the connection ends.
    pub async fn has_more(&mut self) -> bool {
        self.0.fill_buf().await.is_ok_and(|bytes| !bytes.is_empty())
    }

    /// Reads a head and its body.
    pub async fn message(&mut self) -> io::Result<HttpMessage> {
        let mut message = self.head().await?;
        if message.lists("transfer-encoding", "chunked") {
            message.body = self.chunks().await?;
        } else if let Ok(length) = message.header("content-length").parse() {
            message.body = self.bytes(length).await?;
        }
        Ok(message)
    }

    pub async fn head(&mut self) -> io::Result<HttpMessage> {
        let (line, mut headers) = (self.line().await?, Vec::new());
        while let Some((name, value)) = self.line().await?.split_once(':') {
            headers.push((name.to_ascii_lowercase(), value.trim().to_owned()));
        }
        Ok(HttpMessage { line, headers, body: Vec::new() })
    }

    /// Reads the next chunk. The last one is empty.
    pub async fn chunk(&mut self) -> io::Result<Vec<u8>> {
        let length = usize::from_str_radix(&self.line().await?, 16).unwrap();
        let bytes = self.bytes(length).await?;
        // Trailers may follow the last chunk.
        while !self.line().await?.is_empty() {}
        Ok(bytes)
    }

    /// Reads chunks up to the end of the body.
    pub async fn chunks(&mut self) -> io::Result<Vec<u8>> {
        let mut body = Vec::new();
        loop {
            match self.chunk().await? {
                bytes if bytes.is_empty() => return Ok(body),
                bytes => body.extend(bytes),
            }
        }
    }

    async fn bytes(&mut self, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        timeout(WAIT_MAX, self.0.read_exact(&mut bytes)).await.expect("a body in time")?;
        Ok(bytes)
    }

    /// Reads a line. Bytes that aren't UTF-8 are written like `\xe9`.
    async fn line(&mut self) -> io::Result<String> {
        let mut line = Vec::new();
        timeout(WAIT_MAX, self.0.read_until(b'\n', &mut line)).await.expect("a line in time")?;
        let line = line.strip_suffix(b"\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(line.utf8_chunks().map(|chunk| format!("{}{}", chunk.valid(), chunk.invalid().escape_ascii())).collect())
    }
}

/// Formats a message head from its first line and its headers, each like `name: value`.
pub fn head(line: &str, headers: &[&str]) -> String {
    format!("{}\r\n\r\n", [&[line], headers].concat().join("\r\n"))
}

pub fn response(status: u16, headers: &[&str], body: &str) -> String {
    let length = format!("content-length: {}", body.len());
    head(&format!("HTTP/1.1 {status} Status"), &[headers, &[&length]].concat()) + body
}

/// The head of a chunked response, after which the connection closes.
pub fn stream_head(status: u16, content_type: &str, headers: &[&str]) -> String {
    let own = ["transfer-encoding: chunked", "connection: close", &format!("content-type: {content_type}")];
    head(&format!("HTTP/1.1 {status} Status"), &[headers, &own].concat())
}

pub fn chunk(text: &str) -> String {
    format!("{:x}\r\n{text}\r\n", text.len())
}
