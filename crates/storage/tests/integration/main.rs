//! All integration tests of this crate are in one program, because each test program has to link RocksDB.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod cached;
mod damage;
mod disks;
mod engine;
mod shortages;
mod snapshots;
mod space;
mod state;
mod writer;
