//! Receivers of webhooks that do as little as possible. One notes when the first byte of each delivery arrives and
//! answers 200. The other accepts connections and never answers.

use std::{
    cell::{Cell, RefCell},
    io,
    rc::Rc,
    time::Instant,
};

use hdrhistogram::Histogram;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::Notify,
    task::spawn_local,
};

/// The text before the number of a message in its payload. The number has nine digits.
pub const NUMBER_MARK: &str = "{\"number\":\"";
const NUMBER_DIGITS: usize = 9;
const ANSWER: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";

/// What the publishers and the receiver know about the messages between them.
pub struct Board {
    /// By number.
    published: RefCell<Vec<Published>>,
    /// How many endpoints get each message.
    copies: u32,
    outstanding: Cell<usize>,
    /// The time from the start of the publish to the first byte of the delivery, while it is measured.
    latency_us: RefCell<Histogram<u64>>,
    /// The number of the first message that is measured.
    measured_from: Cell<Option<usize>>,
    delivered: Cell<u64>,
    repeated: Cell<u64>,
    /// Wakes a publisher that waits for room.
    progress: Notify,
}

struct Published {
    at: Instant,
    /// A bit for each endpoint that has not received it.
    missing: u32,
}

impl Board {
    /// For messages that go to this many endpoints each, at most 32.
    pub fn new(copies: u32) -> Board {
        assert!((1..=u32::BITS).contains(&copies), "{copies} endpoints");
        Board {
            published: RefCell::default(),
            copies,
            outstanding: Cell::new(0),
            latency_us: RefCell::new(Histogram::new_with_bounds(1, 600_000_000, 3).expect("bounds in order")),
            measured_from: Cell::new(None),
            delivered: Cell::new(0),
            repeated: Cell::new(0),
            progress: Notify::new(),
        }
    }

    /// Returns the number of a message whose publish begins now.
    pub fn publish(&self) -> usize {
        let mut published = self.published.borrow_mut();
        published.push(Published { at: Instant::now(), missing: u32::MAX >> (u32::BITS - self.copies) });
        self.outstanding.set(self.outstanding.get() + self.copies as usize);
        published.len() - 1
    }

    /// The publish was refused, so this message will not arrive.
    pub fn withdraw(&self, number: usize) {
        let missing = std::mem::take(&mut self.published.borrow_mut()[number].missing);
        self.outstanding.set(self.outstanding.get() - missing.count_ones() as usize);
        self.progress.notify_one();
    }

    /// The number of deliveries that are still to come.
    pub fn outstanding(&self) -> usize {
        self.outstanding.get()
    }

    pub fn delivered(&self) -> u64 {
        self.delivered.get()
    }

    pub fn repeated(&self) -> u64 {
        self.repeated.get()
    }

    /// Waits until another message is delivered. Each delivery ends one wait.
    pub async fn progress(&self) {
        self.progress.notified().await;
    }

    /// Ends all waits.
    pub fn wake_all(&self) {
        self.progress.notify_waiters();
    }

    pub fn measure(&self, measuring: bool) {
        self.measured_from.set(measuring.then(|| self.published.borrow().len()));
    }

    /// Returns what was measured so far, and starts again from zero.
    pub fn take_latency_us(&self) -> Histogram<u64> {
        let mut latency_us = self.latency_us.borrow_mut();
        let taken = latency_us.clone();
        latency_us.reset();
        taken
    }

    fn deliver(&self, number: usize, copy: u32, first_byte: Instant) {
        let mut published = self.published.borrow_mut();
        let (message, bit) = (&mut published[number], 1 << copy);
        if message.missing & bit == 0 {
            return self.repeated.set(self.repeated.get() + 1);
        }
        message.missing &= !bit;
        if self.measured_from.get().is_some_and(|from| number >= from) {
            let micros = first_byte.saturating_duration_since(message.at).as_micros() as u64;
            self.latency_us.borrow_mut().saturating_record(micros);
        }
        self.delivered.set(self.delivered.get() + 1);
        self.outstanding.set(self.outstanding.get() - 1);
        self.progress.notify_one();
    }
}

/// Listens on loopback within the current `LocalSet`, and returns its URL. Endpoints add their number to it.
pub async fn listen(board: Rc<Board>) -> io::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}/", listener.local_addr()?);
    spawn_local(async move {
        while let Ok((stream, _)) = listener.accept().await {
            // An error means that the node has hung up.
            spawn_local({
                let board = board.clone();
                async move { drop(receive(stream, &board).await) }
            });
        }
    });
    Ok(url)
}

/// Accepts connections and never answers.
pub async fn listen_dead() -> io::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}/", listener.local_addr()?);
    spawn_local(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            spawn_local(async move {
                let mut ignored = [0; 1024];
                while matches!(stream.read(&mut ignored).await, Ok(1..)) {}
            });
        }
    });
    Ok(url)
}

async fn receive(mut stream: TcpStream, board: &Board) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut buffer = Vec::with_capacity(4 << 10);
    loop {
        let mut first_byte = None;
        let length = loop {
            if let Some(length) = request_length(&buffer)?
                && buffer.len() >= length
            {
                break length;
            }
            if stream.read_buf(&mut buffer).await? == 0 {
                return Ok(());
            }
            first_byte.get_or_insert_with(Instant::now);
        };
        let (copy, number) =
            numbers(&buffer[..length]).ok_or_else(|| io::Error::other("a delivery without a number"))?;
        board.deliver(number, copy, first_byte.unwrap_or_else(Instant::now));
        buffer.drain(..length);
        stream.write_all(ANSWER).await?;
    }
}

/// The length of the head and the body, once the head has arrived.
fn request_length(bytes: &[u8]) -> io::Result<Option<usize>> {
    let Some(end) = bytes.windows(4).position(|window| window == b"\r\n\r\n") else { return Ok(None) };
    let text = std::str::from_utf8(&bytes[..end]).map_err(io::Error::other)?;
    let length = text
        .split("\r\n")
        .filter_map(|line| line.split_once(':'))
        .find(|(name, _)| name.eq_ignore_ascii_case("content-length"))
        .and_then(|(_, value)| value.trim().parse::<usize>().ok());
    length.map(|length| Some(end + 4 + length)).ok_or_else(|| io::Error::other("a delivery without a length"))
}

/// The numbers of the endpoint and of the message.
fn numbers(request: &[u8]) -> Option<(u32, usize)> {
    let path = request.strip_prefix(b"POST /")?.split(|byte| *byte == b' ').next()?;
    let mark = NUMBER_MARK.as_bytes();
    let at = request.windows(mark.len()).position(|window| window == mark)? + mark.len();
    let number = std::str::from_utf8(request.get(at..at + NUMBER_DIGITS)?).ok()?;
    Some((std::str::from_utf8(path).ok()?.parse().ok()?, number.parse().ok()?))
}
