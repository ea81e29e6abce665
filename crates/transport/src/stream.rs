//! The two halves of an established connection: a reader that splits bytes into frames, and a writer that drains an
//! outbox.
//!
//! When they stop, both return the reason as text. Neither knows what the frames mean.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep, interval_at, sleep, timeout};

use crate::frame::{Frame, FrameDecoder};
use crate::limits::{COPIED_BODY_BYTES_MAX, LAST_WRITES_TIMEOUT, READ_BYTES, READ_BYTES_MIN, TLS_READ_BYTES};
use crate::links::TrafficClass;
use crate::outbox::Outbox;

pub(crate) type ReadHalf = Box<dyn AsyncRead + Send + Unpin>;
pub(crate) type WriteHalf = Box<dyn AsyncWrite + Send + Unpin>;

pub(crate) fn split_tcp(stream: TcpStream) -> (ReadHalf, WriteHalf) {
    let (read, write) = stream.into_split();
    (Box::new(read), Box::new(write))
}

pub(crate) fn split_tls(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> (ReadHalf, WriteHalf) {
    let (read, write) = tokio::io::split(stream);
    (Box::new(read), Box::new(write))
}

/// Prepares a socket for TLS. Without a buffer, rustls would make a system call for each 4 KiB that it reads.
pub(crate) fn buffered(stream: TcpStream) -> BufReader<TcpStream> {
    BufReader::with_capacity(TLS_READ_BYTES, stream)
}

/// Reads frames from a connection. It fails if the peer sends nothing for `dead_after`.
pub(crate) struct FrameReader {
    half: ReadHalf,
    received: BytesMut,
    decoder: FrameDecoder,
    last_received: Instant,
    dead_after: Duration,
    /// A timer that fires at `last_received + dead_after` or earlier. It is reset only when it fires, so that a frame
    /// costs no timer operation.
    idle_timer: Pin<Box<Sleep>>,
}

impl FrameReader {
    pub fn new(half: ReadHalf, class: TrafficClass, dead_after: Duration) -> FrameReader {
        FrameReader {
            half,
            received: BytesMut::new(),
            decoder: FrameDecoder::new(class),
            last_received: Instant::now(),
            dead_after,
            idle_timer: Box::pin(sleep(dead_after)),
        }
    }

    /// Returns the next frame, or the reason why the connection ended. This is cancel-safe.
    pub async fn next(&mut self) -> Result<Frame, String> {
        loop {
            if let Some(frame) = self.decoder.next(&mut self.received).map_err(|error| format!("it sent {error}"))? {
                return Ok(frame);
            }
            if self.received.capacity() - self.received.len() < READ_BYTES_MIN {
                self.received.reserve(READ_BYTES);
            }
            tokio::select! {
                biased;
                read = self.half.read_buf(&mut self.received) => match read {
                    Ok(1..) => self.last_received = Instant::now(),
                    // TLS reports an unexpected end if the peer's process has died.
                    Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error.to_string()),
                    Ok(0) | Err(_) => return Err("it closed the connection".to_owned()),
                },
                () = &mut self.idle_timer => {
                    let dead_at = self.last_received + self.dead_after;
                    if Instant::now() >= dead_at {
                        return Err(format!("not a word from it in {:?}", self.dead_after));
                    }
                    self.idle_timer.as_mut().reset(dead_at);
                }
            }
        }
    }
}

/// Writes the frames of the outbox until that is closed and empty. Each batch ends with one flush.
pub(crate) struct FrameWriter<O> {
    pub half: WriteHalf,
    pub outbox: Arc<O>,
    /// The interval of keep-alive pings, which only the dialling side sends.
    pub ping_every: Option<Duration>,
    pub dead_after: Duration,
}

impl<O: Outbox> FrameWriter<O> {
    /// Returns `Ok` once the outbox is closed, or the reason why writing failed.
    pub async fn run(mut self) -> Result<(), String> {
        let mut ping = self.ping_every.map(|every| {
            let mut ping = interval_at(Instant::now() + every, every);
            ping.set_missed_tick_behavior(MissedTickBehavior::Delay);
            ping
        });
        let mut batch = Vec::new();
        let mut buffer = BytesMut::new();
        loop {
            let open = self.outbox.drain(&mut batch);
            if !batch.is_empty() {
                let limit = if open { self.dead_after } else { LAST_WRITES_TIMEOUT.min(self.dead_after) };
                match timeout(limit, write(&mut self.half, &mut buffer, &mut batch)).await {
                    Ok(Ok(())) => continue,
                    Ok(Err(error)) => return Err(error.to_string()),
                    Err(_) => return Err(format!("it took nothing in {limit:?}")),
                }
            }
            if !open {
                // The peer may be gone already. The connection ends in any case.
                let _ = timeout(LAST_WRITES_TIMEOUT, self.half.shutdown()).await;
                return Ok(());
            }
            tokio::select! {
                biased;
                // Yield to other tasks that are about to make a call, so that a batch can take more than one frame.
                // With echoing handlers and 16 or more callers, this reduces the CPU time of a call to a third. A
                // single caller takes 8 µs more.
                () = self.outbox.wake().notified() => tokio::task::yield_now().await,
                () = tick(ping.as_mut()) => batch.push(Frame::Ping),
            }
        }
    }
}

async fn tick(interval: Option<&mut Interval>) {
    match interval {
        Some(interval) => drop(interval.tick().await),
        None => std::future::pending().await,
    }
}

/// Writes one batch of frames and flushes once. Heads and small bodies are copied into `buffer`, and large bodies are
/// written directly.
async fn write(half: &mut WriteHalf, buffer: &mut BytesMut, batch: &mut Vec<Frame>) -> io::Result<()> {
    for frame in batch.iter() {
        frame.encode_head(buffer);
        let body = frame.body();
        if body.len() <= COPIED_BODY_BYTES_MAX {
            buffer.extend_from_slice(body);
        } else {
            half.write_all_buf(buffer).await?;
            half.write_all(body).await?;
        }
    }
    half.write_all_buf(buffer).await?;
    half.flush().await?;
    batch.clear();
    buffer.clear();
    Ok(())
}
