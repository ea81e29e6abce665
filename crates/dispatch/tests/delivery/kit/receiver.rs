//! A mock webhook receiver on a loopback port, whose responses a test scripts.

use std::{
    collections::HashMap,
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::AbortHandle,
    time::{Instant, sleep},
};
use tokio_rustls::TlsAcceptor;

/// How the mock receiver responds to a request.
#[derive(Debug, Clone)]
pub enum MockResponse {
    /// Sends these bytes, and keeps the connection open.
    Bytes(Vec<u8>),
    /// Sends these bytes, and closes the connection.
    Last(Vec<u8>),
    /// Sends these bytes, and then one more byte at each interval, forever.
    Drip(Vec<u8>, Duration),
    /// Sends these bytes after a pause.
    Late(Vec<u8>, Duration),
    /// Sends these bytes, and closes the connection a little later, while it is idle.
    ThenClose(Vec<u8>, Duration),
    /// Sends these bytes, and closes the socket without ending TLS first.
    Abrupt(Vec<u8>),
    Hang,
    Reset,
}

/// Returns a response with this status and no body.
pub fn ok(status: u16) -> MockResponse {
    MockResponse::Bytes(format!("HTTP/1.1 {status} Status\r\ncontent-length: 0\r\n\r\n").into_bytes())
}

#[derive(Debug, Clone)]
pub struct CapturedRequest {
    pub at: Instant,
    pub request_line: String,
    /// The raw request head.
    pub head: String,
    /// Names are in lower case. If a header is repeated, its values are joined by commas.
    pub headers: HashMap<String, String>,
    pub body: Vec<u8>,
}

#[derive(Default)]
struct RequestLog {
    received: Mutex<Vec<CapturedRequest>>,
    connections: AtomicUsize,
    open: AtomicUsize,
}

pub struct TestReceiver {
    pub address: SocketAddr,
    log: Arc<RequestLog>,
    accepting: AbortHandle,
}

type Behaviour = dyn Fn(usize, &CapturedRequest) -> MockResponse + Send + Sync;

impl TestReceiver {
    /// Starts a receiver that calls `behaviour` with each request and its number, counted from 0.
    pub async fn start(
        behaviour: impl Fn(usize, &CapturedRequest) -> MockResponse + Send + Sync + 'static,
    ) -> TestReceiver {
        TestReceiver::start_with(behaviour, None).await
    }

    pub async fn start_with(
        behaviour: impl Fn(usize, &CapturedRequest) -> MockResponse + Send + Sync + 'static,
        tls: Option<TlsAcceptor>,
    ) -> TestReceiver {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let log = Arc::<RequestLog>::default();
        let behaviour: Arc<Behaviour> = Arc::new(behaviour);
        let accepting = tokio::spawn(accept(listener, log.clone(), behaviour, tls)).abort_handle();
        TestReceiver { address, log, accepting }
    }

    pub async fn always(answer: MockResponse) -> TestReceiver {
        TestReceiver::start(move |_, _| answer.clone()).await
    }

    pub fn url(&self) -> String {
        format!("http://{}/hook", self.address)
    }

    pub fn received(&self) -> Vec<CapturedRequest> {
        self.log.received.lock().clone()
    }

    pub fn connections(&self) -> usize {
        self.log.connections.load(Relaxed)
    }

    pub fn open_connections(&self) -> usize {
        self.log.open.load(Relaxed)
    }
}

impl Drop for TestReceiver {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

async fn accept(listener: TcpListener, log: Arc<RequestLog>, behaviour: Arc<Behaviour>, tls: Option<TlsAcceptor>) {
    while let Ok((stream, _)) = listener.accept().await {
        stream.set_nodelay(true).unwrap();
        log.connections.fetch_add(1, Relaxed);
        log.open.fetch_add(1, Relaxed);
        let (log, behaviour, tls) = (log.clone(), behaviour.clone(), tls.clone());
        tokio::spawn(async move {
            // Ignore I/O errors, because tests break connections on purpose.
            let _ = match tls {
                None => serve(stream, &log, &*behaviour).await,
                Some(tls) => match tls.accept(stream).await {
                    Ok(stream) => serve(stream, &log, &*behaviour).await,
                    Err(error) => Err(error),
                },
            };
            log.open.fetch_sub(1, Relaxed);
        });
    }
}

trait Stream: AsyncRead + AsyncWrite + Unpin {
    /// Makes closing the stream send a TCP reset.
    fn reset_on_close(&self) {}
}

impl Stream for TcpStream {
    fn reset_on_close(&self) {
        self.set_zero_linger().unwrap();
    }
}

impl Stream for tokio_rustls::server::TlsStream<TcpStream> {}

async fn serve(mut stream: impl Stream, log: &RequestLog, behaviour: &Behaviour) -> io::Result<()> {
    loop {
        let received = read_request(&mut stream).await?;
        let number = {
            let mut all = log.received.lock();
            all.push(received.clone());
            all.len() - 1
        };
        match behaviour(number, &received) {
            MockResponse::Bytes(bytes) => stream.write_all(&bytes).await?,
            MockResponse::Last(bytes) => {
                stream.write_all(&bytes).await?;
                return stream.shutdown().await;
            }
            MockResponse::Late(bytes, after) => {
                sleep(after).await;
                stream.write_all(&bytes).await?;
            }
            MockResponse::ThenClose(bytes, after) => {
                stream.write_all(&bytes).await?;
                sleep(after).await;
                return stream.shutdown().await;
            }
            MockResponse::Drip(bytes, every) => {
                stream.write_all(&bytes).await?;
                loop {
                    sleep(every).await;
                    stream.write_all(b"x").await?;
                }
            }
            MockResponse::Abrupt(bytes) => {
                stream.write_all(&bytes).await?;
                return stream.flush().await;
            }
            MockResponse::Hang => {
                // Wait until the sender closes the connection.
                while stream.read(&mut [0; 64]).await? > 0 {}
                return Ok(());
            }
            MockResponse::Reset => {
                stream.reset_on_close();
                return Ok(());
            }
        }
    }
}

async fn read_request(stream: &mut impl Stream) -> io::Result<CapturedRequest> {
    let mut bytes = Vec::new();
    let head_len = loop {
        if let Some(at) = bytes.windows(4).position(|window| window == b"\r\n\r\n") {
            break at + 4;
        }
        if stream.read_buf(&mut bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    };
    let head = str::from_utf8(&bytes[..head_len]).unwrap().to_owned();
    let mut lines = head.trim_end().split("\r\n");
    let request_line = lines.next().unwrap().to_owned();
    let mut headers = HashMap::<String, String>::new();
    for (name, value) in lines.map(|line| line.split_once(": ").unwrap()) {
        let joined = headers.entry(name.to_ascii_lowercase()).or_default();
        joined.push_str(if joined.is_empty() { "" } else { "," });
        joined.push_str(value);
    }
    let body_len: usize = headers.get("content-length").map_or(0, |length| length.parse().unwrap());
    while bytes.len() < head_len + body_len {
        if stream.read_buf(&mut bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(CapturedRequest { at: Instant::now(), request_line, head, headers, body: bytes.split_off(head_len) })
}
