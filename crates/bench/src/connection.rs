//! A client connection with one request in flight at a time. It writes prebuilt bytes, and parses just enough of the
//! response to find its status and its end. It speaks HTTP/1.1 or any other request-response protocol, so the client's
//! overhead is the same for every server.

use std::{borrow::Cow, io};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// The largest response to accept. A stored response has at most 256 KiB, and JSON may escape each byte.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// A parser for the response at the start of a buffer. It returns the equivalent HTTP status and the total length of
/// the response, or `None` if it needs more bytes.
pub type ResponseParser = fn(&[u8]) -> io::Result<Option<(u16, usize)>>;

/// The protocol-specific parts of a request-response connection.
#[derive(Clone)]
pub struct Protocol {
    /// The requests to send first on every new connection.
    pub greeting: Vec<Vec<u8>>,
    pub status_and_length: ResponseParser,
    /// Appends the status of each operation in a response, given the response's status and bytes. Only a batch has
    /// several operations.
    pub statuses: fn(u16, &[u8], &mut Vec<u16>),
}

impl Protocol {
    pub const HTTP: Protocol = Protocol::new(Vec::new(), parse_http_response);

    /// Creates a protocol with one operation in each response.
    pub const fn new(greeting: Vec<Vec<u8>>, status_and_length: ResponseParser) -> Protocol {
        Protocol { greeting, status_and_length, statuses: |status, _, statuses| statuses.push(status) }
    }
}

pub struct Connection {
    stream: TcpStream,
    buffer: Vec<u8>,
    status_and_length: ResponseParser,
}

impl Connection {
    /// Opens an HTTP connection.
    pub async fn open(address: &str) -> io::Result<Connection> {
        Connection::open_with(address, &Protocol::HTTP).await
    }

    pub async fn open_with(address: &str, protocol: &Protocol) -> io::Result<Connection> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let status_and_length = protocol.status_and_length;
        let mut connection = Connection { stream, buffer: Vec::with_capacity(4 << 10), status_and_length };
        for request in &protocol.greeting {
            connection.call(request).await?;
        }
        Ok(connection)
    }

    /// Sends the request and returns the status of its response.
    pub async fn call(&mut self, request: &[u8]) -> io::Result<u16> {
        self.stream.write_all(request).await?;
        self.buffer.clear();
        let (status, length) = loop {
            self.read_more().await?;
            if let Some(known) = (self.status_and_length)(&self.buffer)? {
                break known;
            }
        };
        while self.buffer.len() < length {
            self.read_more().await?;
        }
        Ok(status)
    }

    /// Returns the raw bytes of the last response, including its head.
    pub fn response(&self) -> &[u8] {
        &self.buffer
    }

    async fn read_more(&mut self) -> io::Result<()> {
        if self.buffer.len() > RESPONSE_BYTES_MAX {
            return Err(io::Error::other("an answer longer than any that is expected"));
        }
        match self.stream.read_buf(&mut self.buffer).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}

/// Returns the status and the total length of an HTTP response, once its head or its last chunk has arrived.
fn parse_http_response(bytes: &[u8]) -> io::Result<Option<(u16, usize)>> {
    let Some(start) = body_start(bytes) else { return Ok(None) };
    let status =
        bytes.get(9..12).and_then(|digits| parse_number(digits, 10)).ok_or_else(malformed_response_error)? as u16;
    let length = match header(bytes, "content-length") {
        Some(digits) => Some(parse_number(digits, 10).ok_or_else(malformed_response_error)?),
        None if is_chunked(bytes) => read_chunks(&bytes[start..], |_| {})?,
        None => return Err(malformed_response_error()),
    };
    Ok(length.map(|length| (status, start + length)))
}

/// Returns the value of a header of an HTTP response.
pub fn header<'a>(answer: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let mut lines = answer.split(|byte| *byte == b'\n').take_while(|line| *line != b"\r");
    lines.find_map(|line| {
        let (start, rest) = line.split_at_checked(name.len())?;
        Some(rest.strip_prefix(b":").filter(|_| start.eq_ignore_ascii_case(name.as_bytes()))?.trim_ascii())
    })
}

/// Returns the body of a complete HTTP response.
pub fn body(answer: &[u8]) -> Cow<'_, [u8]> {
    let sent = body_start(answer).map_or(&[][..], |start| &answer[start..]);
    if !is_chunked(answer) {
        return sent.into();
    }
    let mut body = Vec::with_capacity(sent.len());
    read_chunks(sent, |chunk| body.extend_from_slice(chunk)).expect("the answer was read in the same way");
    body.into()
}

fn body_start(answer: &[u8]) -> Option<usize> {
    Some(answer.windows(4).position(|window| window == b"\r\n\r\n")? + 4)
}

fn is_chunked(answer: &[u8]) -> bool {
    header(answer, "transfer-encoding") == Some(b"chunked")
}

/// Passes the data of each chunk to `take`. Returns the length of the encoded body once all of it has arrived. Trailers
/// are not supported.
fn read_chunks(bytes: &[u8], mut take: impl FnMut(&[u8])) -> io::Result<Option<usize>> {
    let mut rest = bytes;
    while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
        let size = parse_number(rest[..end].trim_ascii(), 16).ok_or_else(malformed_response_error)?;
        let Some((chunk, after)) = rest[end + 1..].split_at_checked(size + 2) else { break };
        take(&chunk[..size]);
        rest = after;
        if size == 0 {
            return Ok(Some(bytes.len() - rest.len()));
        }
    }
    Ok(None)
}

fn parse_number(digits: &[u8], radix: u32) -> Option<usize> {
    usize::from_str_radix(str::from_utf8(digits).ok()?, radix).ok()
}

fn malformed_response_error() -> io::Error {
    io::Error::other("not an HTTP/1.1 answer with a length or with chunks")
}

/// Builds a POST request with a JSON body.
pub fn post_request(path: &str, body: &str) -> Vec<u8> {
    post_request_with_media_type("application/json", path, body)
}

pub fn post_request_with_media_type(media_type: &str, path: &str, body: &str) -> Vec<u8> {
    let length = body.len();
    format!("POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: {media_type}\r\ncontent-length: {length}\r\n\r\n{body}")
        .into_bytes()
}

/// Builds a rate-limit check request with the given JSON body.
pub fn build_check_request(body: &str) -> Vec<u8> {
    post_request("/v1/limits/check", body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunked_response_is_complete_only_after_its_last_byte() {
        let answer =
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nb\r\nfirst\n0\r\n\r\n\r\n2\r\nb\n\r\n0\r\n\r\n";
        for part in 0..answer.len() {
            assert_eq!(parse_http_response(&answer[..part]).unwrap(), None, "{part} bytes");
        }
        assert_eq!(parse_http_response(answer).unwrap(), Some((200, answer.len())));
        assert_eq!(*body(answer), *b"first\n0\r\n\r\nb\n");
    }
}
