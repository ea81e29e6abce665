//! A stream whose writes time out, so that a client that stops reading its responses loses its connection. The stream
//! also coalesces the parts of a small vectored write.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};

use crate::connection_activity::ConnectionActivity;

/// Vectored writes up to this size are copied into one buffer, because `send` costs the kernel less than `writev`.
const COALESCE_BYTES_MAX: usize = 1 << 10;

pub struct WriteTimeoutStream<S> {
    stream: S,
    wait_max: Duration,
    /// The timer that runs while a write is blocked. A write that completes at once needs none.
    stalled: Option<Pin<Box<Sleep>>>,
    connection: Arc<ConnectionActivity>,
}

impl<S> WriteTimeoutStream<S> {
    /// Wraps `stream`. Writes fail once it has accepted nothing for `wait_max`.
    pub fn new(stream: S, wait_max: Duration, connection: Arc<ConnectionActivity>) -> WriteTimeoutStream<S> {
        WriteTimeoutStream { stream, wait_max, stalled: None, connection }
    }

    fn poll_with_timeout<T>(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if written.is_pending() != self.stalled.is_some() {
            self.connection.set_write_blocked(written.is_pending());
        }
        if written.is_ready() {
            self.stalled = None;
            return written;
        }
        let timer = self.stalled.get_or_insert_with(|| Box::pin(sleep(self.wait_max)));
        timer.as_mut().poll(cx).map(|()| Err(io::Error::from(io::ErrorKind::TimedOut)))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteTimeoutStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteTimeoutStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.poll_with_timeout(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length = bufs.iter().map(|buf| buf.len()).sum();
        if length <= COALESCE_BYTES_MAX {
            let mut joined = [0; COALESCE_BYTES_MAX];
            let length = io::Write::write_vectored(&mut &mut joined[..length], bufs)?;
            return self.poll_write(cx, &joined[..length]);
        }
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.poll_with_timeout(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.poll_with_timeout(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let shut = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.poll_with_timeout(cx, shut)
    }
}
