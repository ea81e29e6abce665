//! The operating system's clocks and random numbers, as implementations of the `Clock` and `Entropy` traits of `core`.

use std::{
    cell::RefCell,
    sync::LazyLock,
    time::{SystemTime, UNIX_EPOCH},
};

use onceward_core::{
    seams::{Clock, Entropy},
    time::Uptime,
};
use onceward_tasks::os;

static BOOT: LazyLock<Option<u128>> = LazyLock::new(os::boot_id);

/// The machine's clocks.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn monotonic_us(&self) -> u64 {
        os::monotonic_us()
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
        /// How many nonces one system call fetches. They are batched because every webhook message and every attempt
        /// needs one.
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
