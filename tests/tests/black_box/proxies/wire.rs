//! A minimal HTTP/1.1 client, because a client library would normalize the paths and headers that these tests must send
//! unchanged.

use std::{io, net::Ipv4Addr, time::Duration};

use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpSocket, TcpStream},
    time::timeout,
};

/// The read timeout. It is far more than the recipes wait for a frozen node, and less than the minute that proxies wait
/// by default.
pub const SILENCE_MAX: Duration = Duration::from_secs(45);

/// The head of a request or a response.
#[derive(Debug, Clone, Default)]
pub struct Head {
    pub line: String,
    /// The headers, with names in lower case.
    pub headers: Vec<(String, String)>,
}

impl Head {
    /// Reads a head, which is empty if the connection ends before it.
    pub async fn read(stream: &mut BufReader<TcpStream>) -> Head {
        let (mut head, mut lines) = (Head::default(), stream.lines());
        head.line = lines.next_line().await.ok().flatten().unwrap_or_default();
        while let Ok(Some(line)) = lines.next_line().await
            && let Some((name, value)) = line.split_once(':')
        {
            head.headers.push((name.to_lowercase(), value.trim().to_owned()));
        }
        head
    }

    /// The target of a request.
    pub fn target(&self) -> &str {
        self.line.split(' ').nth(1).unwrap_or_default()
    }

    /// The status of a response, or 0 if the connection ended without one.
    pub fn status(&self) -> u16 {
        self.target().parse().unwrap_or(0)
    }

    /// All values of a header, joined by commas.
    pub fn get(&self, name: &str) -> String {
        let values = self.headers.iter().filter(|(own, _)| own == name).map(|(_, value)| value.as_str());
        values.collect::<Vec<_>>().join(", ")
    }

    /// Returns whether a comma-separated header contains this element, ignoring case.
    pub fn lists(&self, name: &str, element: &str) -> bool {
        self.get(name).split(',').any(|own| own.trim().eq_ignore_ascii_case(element))
    }
}

/// A request that was sent, with its open connection.
pub struct SentRequest {
    /// The value of the request's `X-Id`, by which the upstream identifies it.
    pub id: String,
    stream: BufReader<TcpStream>,
}

impl SentRequest {
    /// Sends a request. `line` is the method and the target. A POST gets a body, because some proxies can't retry a
    /// request that has one.
    pub async fn send(from: Ipv4Addr, port: u16, id: String, line: &str, headers: &[&str]) -> io::Result<SentRequest> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((from, 0).into())?;
        let mut stream = socket.connect((Ipv4Addr::LOCALHOST, port).into()).await?;
        let mut text = format!("{line} HTTP/1.1\r\nx-id: {id}\r\n");
        if !headers.iter().any(|header| header.starts_with("host:")) {
            text.push_str("host: api.example\r\n");
        }
        text.extend(headers.iter().flat_map(|header| [header, "\r\n"]));
        text.push_str(if line.starts_with("POST") { "content-length: 2\r\n\r\n{}" } else { "\r\n" });
        stream.write_all(text.as_bytes()).await?;
        Ok(SentRequest { id, stream: BufReader::new(stream) })
    }

    pub async fn response(&mut self) -> Result<Head, String> {
        timeout(SILENCE_MAX, Head::read(&mut self.stream)).await.map_err(|_| format!("no response in {SILENCE_MAX:?}"))
    }

    /// Reads until `text` has arrived.
    pub async fn receive(&mut self, text: &str) -> Result<(), String> {
        let mut received = Vec::new();
        while !received.ends_with(text.as_bytes()) {
            match timeout(SILENCE_MAX, self.stream.read_u8()).await {
                Ok(Ok(byte)) => received.push(byte),
                _ => return Err(format!("{text:?} didn't come, only {:?}", String::from_utf8_lossy(&received))),
            }
        }
        Ok(())
    }

    /// Sends text over an upgraded connection.
    pub async fn write(&mut self, text: &str) -> Result<(), String> {
        self.stream.write_all(text.as_bytes()).await.map_err(|error| error.to_string())
    }
}
