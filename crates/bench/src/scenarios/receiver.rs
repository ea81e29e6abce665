//! Minimal webhook receivers. One records when the first byte of each delivery arrives, and responds with 200. One
//! only counts deliveries. The third accepts connections and never responds.

use std::{
    cell::{Cell, RefCell},
    io,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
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
pub const NUMBER_PREFIX: &str = "{\"number\":\"";
const NUMBER_DIGITS: usize = 9;
const OK_RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";

/// Tracks each message from its publish to its deliveries. The publishers and the receiver share it.
pub struct DeliveryTracker {
    /// All published messages, indexed by message number.
    published: RefCell<Vec<PublishedMessage>>,
    /// How many endpoints get each message.
    copies: u32,
    outstanding: Cell<usize>,
    /// The time from the start of the publish to the first byte of the delivery, for the measured messages.
    latency_us: RefCell<Histogram<u64>>,
    /// The number of the first message that is measured.
    measured_from: Cell<Option<usize>>,
    delivered: Cell<u64>,
    duplicates: Cell<u64>,
    /// Wakes a publisher that is waiting for the number of outstanding deliveries to fall.
    progress: Notify,
}

struct PublishedMessage {
    at: Instant,
    /// A bit for each endpoint that has not received the message yet.
    missing: u32,
}

impl DeliveryTracker {
    /// Creates a tracker for messages that each go to `copies` endpoints, at most 32.
    pub fn new(copies: u32) -> DeliveryTracker {
        assert!((1..=u32::BITS).contains(&copies), "{copies} endpoints");
        DeliveryTracker {
            published: RefCell::default(),
            copies,
            outstanding: Cell::new(0),
            latency_us: RefCell::new(Histogram::new_with_bounds(1, 600_000_000, 3).expect("bounds in order")),
            measured_from: Cell::new(None),
            delivered: Cell::new(0),
            duplicates: Cell::new(0),
            progress: Notify::new(),
        }
    }

    /// Records the start of a publish, and returns the new message's number.
    pub fn record_publish(&self) -> usize {
        let mut published = self.published.borrow_mut();
        published.push(PublishedMessage { at: Instant::now(), missing: u32::MAX >> (u32::BITS - self.copies) });
        self.outstanding.set(self.outstanding.get() + self.copies as usize);
        published.len() - 1
    }

    /// Stops expecting a message whose publish was refused.
    pub fn cancel_publish(&self, number: usize) {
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

    pub fn duplicates(&self) -> u64 {
        self.duplicates.get()
    }

    /// Waits until another message is delivered. Each delivery wakes one waiter.
    pub async fn progress(&self) {
        self.progress.notified().await;
    }

    /// Wakes all tasks that wait in [`Self::progress`].
    pub fn wake_all(&self) {
        self.progress.notify_waiters();
    }

    pub fn set_measuring(&self, measuring: bool) {
        self.measured_from.set(measuring.then(|| self.published.borrow().len()));
    }

    /// Returns the latencies measured so far, and resets the histogram.
    pub fn take_latency_us(&self) -> Histogram<u64> {
        let mut latency_us = self.latency_us.borrow_mut();
        let taken = latency_us.clone();
        latency_us.reset();
        taken
    }

    fn record_delivery(&self, number: usize, copy: u32, first_byte: Instant) {
        let mut published = self.published.borrow_mut();
        let (message, bit) = (&mut published[number], 1 << copy);
        if message.missing & bit == 0 {
            return self.duplicates.set(self.duplicates.get() + 1);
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

/// Starts a receiver on loopback in the current `LocalSet`, and returns its URL. Each endpoint appends its number to
/// that URL.
pub async fn listen(tracker: Rc<DeliveryTracker>) -> io::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}/", listener.local_addr()?);
    spawn_local(async move {
        while let Ok((stream, _)) = listener.accept().await {
            // An error means that the node has hung up.
            spawn_local({
                let tracker = tracker.clone();
                let record = move |request: &[u8], first_byte| {
                    let (copy, number) = endpoint_and_message_numbers(request)?;
                    tracker.record_delivery(number, copy, first_byte);
                    Some(())
                };
                async move { drop(serve_connection(stream, record).await) }
            });
        }
    });
    Ok(url)
}

/// Starts a receiver that counts the signed deliveries, and returns its URL.
pub async fn listen_counting(count: Arc<AtomicU64>) -> io::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}/", listener.local_addr()?);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let count = count.clone();
            tokio::spawn(serve_connection(stream, move |request, _| {
                crate::connection::header(request, "webhook-signature")?;
                count.fetch_add(1, Ordering::Relaxed);
                Some(())
            }));
        }
    });
    Ok(url)
}

/// Starts a receiver that accepts connections and never responds, and returns its URL.
pub async fn listen_unresponsive() -> io::Result<String> {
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

/// `record` gets each request and the time of its first byte, and returns `None` for one that is no delivery.
async fn serve_connection(mut stream: TcpStream, record: impl Fn(&[u8], Instant) -> Option<()>) -> io::Result<()> {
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
        record(&buffer[..length], first_byte.unwrap_or_else(Instant::now))
            .ok_or_else(|| io::Error::other("a request that is no delivery"))?;
        buffer.drain(..length);
        stream.write_all(OK_RESPONSE).await?;
    }
}

/// Returns the total length of a request's head and body, once the head has arrived.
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

/// Extracts the endpoint number and the message number from a delivery.
fn endpoint_and_message_numbers(request: &[u8]) -> Option<(u32, usize)> {
    let path = request.strip_prefix(b"POST /")?.split(|byte| *byte == b' ').next()?;
    let prefix = NUMBER_PREFIX.as_bytes();
    let at = request.windows(prefix.len()).position(|window| window == prefix)? + prefix.len();
    let number = std::str::from_utf8(request.get(at..at + NUMBER_DIGITS)?).ok()?;
    Some((std::str::from_utf8(path).ok()?.parse().ok()?, number.parse().ok()?))
}
