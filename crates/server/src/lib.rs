//! The program `onceward`: its command line, and the startup and shutdown of a node with its front ends.
//!
//! - [`cli`], [`process`], [`logging`], [`traces`]: the process
//! - [`node`], [`dispatch`]: building the node from the settings, and starting its webhook deliveries
//! - `healing`: starting with a damaged data directory
//! - `backup`, `restore`: taking backups, and creating a cluster from one
//! - [`Frontends`]: assembling the API, the gateway and the web pages

mod backup;
mod certificates;
pub mod cli;
pub mod dispatch;
#[cfg(feature = "faults")]
pub mod failpoints;
mod file_descriptors;
mod frontends;
mod healing;
pub mod logging;
pub mod node;
pub mod process;
mod restore;
pub mod traces;

pub use frontends::Frontends;
