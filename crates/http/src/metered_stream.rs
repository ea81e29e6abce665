//! A stream that counts what a client sends before a request begins, and fails once that is too much.

use std::{
    io,
    pin::{Pin, pin},
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use crate::{bounds::READ_BYTES_MAX, connection_activity::ConnectionActivity};

#[derive(Clone, Copy)]
pub enum Metering {
    /// A TLS handshake or the head of an HTTP/1 request may have this many bytes.
    UpTo(usize),
    /// Heads arrive between the frames of other requests, and have their limit in the parser.
    Http2,
    Off,
}

pub struct MeteredStream<'c, S> {
    stream: S,
    connection: &'c ConnectionActivity,
    pub metering: Metering,
    pub has_passed_limit: bool,
}

impl<'c, S> MeteredStream<'c, S> {
    pub fn new(stream: S, connection: &'c ConnectionActivity, metering: Metering) -> MeteredStream<'c, S> {
        MeteredStream { stream, connection, metering, has_passed_limit: false }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MeteredStream<'_, S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let room = match self.metering {
            Metering::UpTo(bytes_max) => self.connection.room_for_head(bytes_max),
            Metering::Http2 => Some(READ_BYTES_MAX),
            Metering::Off => None,
        };
        if room == Some(0) {
            self.has_passed_limit = true;
            return Poll::Ready(Err(io::ErrorKind::FileTooLarge.into()));
        }
        let (before, bytes_max) = (buf.filled().len(), room.unwrap_or(usize::MAX).min(READ_BYTES_MAX));
        let polled = pin!((&mut self.stream).take(bytes_max as u64)).poll_read(cx, buf);
        match polled {
            _ if room.is_none() => {}
            Poll::Ready(_) => self.connection.add_head_bytes(buf.filled().len() - before),
            Poll::Pending => self.connection.count_head(),
        }
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MeteredStream<'_, S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
