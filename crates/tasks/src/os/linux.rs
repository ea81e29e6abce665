//! The Linux implementations of the OS-specific calls.

use std::{fs, io};

use rustix::{
    process::{Signal, set_parent_process_death_signal, setpriority_process},
    time::ClockId,
};

const BACKGROUND_NICE: i32 = 10;

/// Reads a monotonic clock that keeps running while the machine is suspended, which `Instant` doesn't.
pub fn monotonic_us() -> u64 {
    super::read_clock_us(ClockId::Boottime)
}

/// Returns the UUID that the kernel generates at each boot. Containers see that of their host.
pub fn boot_id() -> Option<u128> {
    let id = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    u128::from_str_radix(&id.trim().replace('-', ""), 16).ok()
}

/// Lowers the calling thread's scheduling priority, for background work.
pub fn lower_thread_priority() {
    let _ = setpriority_process(None, BACKGROUND_NICE);
}

/// Arranges for this process to get SIGTERM when its current parent exits.
pub fn terminate_with_parent() -> io::Result<()> {
    Ok(set_parent_process_death_signal(Some(Signal::TERM))?)
}
