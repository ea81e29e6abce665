//! Traits for time and randomness, so that shard, consensus and dispatch can also run in a simulation. The real
//! implementations are in `shard`.

use crate::time::Uptime;

/// Readings of this machine's clocks.
pub trait Clock: Send + Sync + 'static {
    /// Microseconds of a clock that never goes back and counts time in suspend (Linux: `CLOCK_BOOTTIME`).
    fn monotonic_us(&self) -> u64;
    /// Returns the milliseconds since the Unix epoch. This clock may jump, so use it only for times that are displayed,
    /// and for [`crate::time::ShardAndWallTime`].
    fn wall_ms(&self) -> u64;
    /// Returns how long the machine has been running, or `None` if the platform has no boot id.
    fn uptime(&self) -> Option<Uptime> {
        None
    }
}

/// A source of unpredictable numbers for ids and nonces.
pub trait Entropy: Send + Sync + 'static {
    fn nonce(&self) -> u128;
}
