//! The partition suite: a real cluster under load while networks, clocks, disks and processes fail. Everything is
//! recorded in a history, which is checked against every guarantee. `nemesis` has the faults that can be injected, and
//! `workload` has the calls that clients make. `onceward-checkers` decides whether a history is correct.

pub mod availability;
pub mod final_reads;
pub mod load;
pub mod message;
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
pub mod test_cluster;
pub mod upgrade_coverage;
pub mod wire;
pub mod workload;
