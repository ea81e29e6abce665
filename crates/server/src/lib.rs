//! The program `onceward`: its command line, and the start and stop of a node with its front doors.
//!
//! - [`cli`], [`process`], [`logging`], [`traces`]: the process
//! - [`node`], [`dispatch`]: the node that the settings describe, and the deliveries of its shards
//! - `healing`: the start with a damaged data directory
//! - `backup`, `restore`: taking backups, and making a cluster from one
//! - [`Doors`]: the API, the gateway and the pages, put together

mod backup;
mod certificates;
pub mod cli;
mod descriptors;
pub mod dispatch;
mod doors;
#[cfg(feature = "faults")]
pub mod failpoints;
mod healing;
pub mod logging;
pub mod node;
pub mod process;
mod restore;
pub mod traces;

pub use doors::Doors;
