//! A pool of outgoing connections, for gates and for webhook deliveries.
//!
//! A [`Pool`] keeps idle connections for the next request to the same server. The task that uses a connection also
//! polls its [`ConnectionDriver`], so that a response doesn't have to wake another task. This crate is independent of
//! the protocol, and doesn't open connections itself.

mod driver;
mod pool;

pub use driver::ConnectionDriver;
pub use pool::{Pool, PoolableConnection};
