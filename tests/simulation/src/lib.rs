//! Deterministic simulation: the product's own code, from the HTTP router down, on a simulated network, clock and disk.
//! The workloads and the checkers are those of the partition suite.
//!
//! A seed decides everything in a run: what clients do, what is done to the machines, how long each message and each
//! sync takes, which unsynced writes are left after a crash, and when elections begin. So a seed that fails will fail
//! again in the same way.
//!
//! - [`cluster`]: the main loop, which advances time; [`world`]: virtual time and scheduled events; [`randomness`]: the
//!   source of random numbers
//! - [`machine`]: a disk, clocks, and a process that can crash at any moment; [`net`]: connections; [`receivers`]:
//!   receivers of webhooks
//! - [`liveness`]: lasting faults, during which a healthy majority must serve
//! - [`calendar`]: the initial wall-clock times
//! - [`run`]: the run of one seed; [`nemesis`]: fault injection; [`access`]: how clients reach the nodes

pub mod access;
pub mod calendar;
pub mod clock;
pub mod cluster;
pub mod liveness;
pub mod machine;
pub mod nemesis;
pub mod net;
pub mod panics;
pub mod randomness;
mod real_time;
pub mod receivers;
pub mod run;
pub mod watchdog;
pub mod world;
