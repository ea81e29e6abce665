//! Tests that this build opens the data of every release, and that a cluster can be upgraded while it serves.

mod directories;
mod fixture;
mod rolling;
