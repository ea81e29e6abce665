//! The future that reads and writes the socket of a connection.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    task::{Context, Waker},
};

/// The future that performs a connection's I/O, polled by the task that uses the connection. It holds `None` once the
/// connection has ended.
pub struct ConnectionDriver(Option<Pin<Box<dyn Future<Output = ()> + Send>>>);

impl ConnectionDriver {
    /// Wraps a connection's future. Its result is dropped, because the connection's requests report the same error.
    pub fn new(connection: impl Future + Send + 'static) -> ConnectionDriver {
        ConnectionDriver(Some(Box::pin(async { drop(connection.await) })))
    }

    /// Polls the connection once, so that it reads and writes whatever is ready.
    pub fn poll(&mut self, context: &mut Context<'_>) {
        if self.0.as_mut().is_some_and(|connection| connection.as_mut().poll(context).is_ready()) {
            self.0 = None;
        }
    }

    /// Runs `work` to completion, while also polling the connection that it depends on.
    pub async fn drive_until<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|context| {
            self.poll(context);
            work.as_mut().poll(context)
        })
        .await
    }

    /// Returns whether the connection is still open. It polls the connection first, to notice if the server has closed
    /// it.
    pub fn is_open(&mut self) -> bool {
        self.poll(&mut Context::from_waker(Waker::noop()));
        self.0.is_some()
    }

    /// Spawns a task that runs the connection until it ends.
    pub fn detach(&mut self) {
        self.0.take().map(tokio::spawn);
    }
}
