//! Tests that this build opens the data of every release, and that a cluster can be upgraded while it serves.

mod billing;
mod damage;
mod directories;
mod fixture;
mod floor;
mod gate_records;
mod large_values;
mod placement;
mod received_events;
mod rolling;
