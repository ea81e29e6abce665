//! The real clock and the real randomness, for the traits in `core`.

use std::{
    cell::RefCell,
    fs,
    sync::LazyLock,
    time::{SystemTime, UNIX_EPOCH},
};

use onceward_core::{
    seams::{Clock, Entropy},
    time::Uptime,
};
use rustix::time::{ClockId, clock_gettime};

/// The kernel draws this UUID at each boot. Containers see that of their host.
static BOOT: LazyLock<Option<u128>> = LazyLock::new(|| {
    let id = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    u128::from_str_radix(&id.trim().replace('-', ""), 16).ok()
});

/// The machine's clocks.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn monotonic_us(&self) -> u64 {
        // CLOCK_BOOTTIME counts time in suspend, which `Instant` doesn't.
        let now = clock_gettime(ClockId::Boottime);
        (now.tv_sec as u64).saturating_mul(1_000_000).saturating_add(now.tv_nsec as u64 / 1_000)
    }

    fn wall_ms(&self) -> u64 {
        // A wall clock before 1970 counts as 1970. An earlier time is safe, because it only makes estimates smaller.
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
    }

    fn uptime(&self) -> Option<Uptime> {
        BOOT.map(|boot| Uptime { boot, us: self.monotonic_us() })
    }
}

/// The operating system's random numbers.
#[derive(Debug, Clone, Copy, Default)]
pub struct OsEntropy;

impl Entropy for OsEntropy {
    fn nonce(&self) -> u128 {
        /// Every message and every attempt needs a nonce, so one system call fetches this many.
        const NONCES: usize = 32;
        thread_local! {
            static UNUSED: RefCell<Vec<[u8; 16]>> = const { RefCell::new(Vec::new()) };
        }
        UNUSED.with_borrow_mut(|unused| {
            if unused.is_empty() {
                unused.resize(NONCES, [0; 16]);
                getrandom::fill(unused.as_flattened_mut())
                    .expect("the operating system gives random numbers once it has booted");
            }
            u128::from_le_bytes(unused.pop().expect("it was just filled"))
        })
    }
}
