//! The partition suite: a real cluster under load while networks, clocks, disks and processes fail. Everything is
//! recorded, and the record is judged by every promise. `nemesis` has what can be done to a cluster, and `workload` has
//! the calls that clients make. `onceward-checkers` decides what a correct history looks like.

pub mod arena;
pub mod final_reads;
pub mod lasting;
pub mod load;
pub mod message;
pub mod mixed;
pub mod month_end;
pub mod mutations;
pub mod nemesis;
pub mod options;
pub mod progress;
pub mod receivers;
pub mod recorder;
pub mod run;
mod saturation;
pub mod summary;
pub mod wire;
pub mod workload;
