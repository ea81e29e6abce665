//! The clocks and the randomness of a machine, as its node sees them.

use std::sync::{
    Arc,
    atomic::{AtomicI64, AtomicU64, Ordering},
};

use onceward_core::{
    seams::{Clock, Entropy},
    time::Uptime,
};
use onceward_tests::rng::SeededRng;
use parking_lot::Mutex;

use crate::world::World;

/// Monotonic clocks differ by up to a day.
const ORIGIN_US_MAX: u64 = 86_400_000_000;

/// The clocks of a simulated machine. They keep running while its process is down.
#[derive(Default)]
pub struct MachineClock {
    wall_start_ms: i64,
    passed_ms: AtomicU64,
    monotonic_origin_us: AtomicU64,
    wall_offset_ms: AtomicI64,
}

impl MachineClock {
    pub fn new(wall_start_ms: i64) -> MachineClock {
        MachineClock { wall_start_ms, ..MachineClock::default() }
    }

    pub fn advance(&self, ms: u64) {
        self.passed_ms.fetch_add(ms, Ordering::Relaxed);
    }

    /// Gives the monotonic clock another origin. So readings of two machines, or from before and after a boot, cannot
    /// be compared. The wall clock continues.
    pub fn boot(&self, world: &World) {
        self.monotonic_origin_us.store(world.between(0, ORIGIN_US_MAX), Ordering::Relaxed);
    }

    /// Sets how wrong the wall clock is.
    pub fn set_wall_offset(&self, ms: i64) {
        self.wall_offset_ms.store(ms, Ordering::Relaxed);
    }
}

impl Clock for MachineClock {
    fn monotonic_us(&self) -> u64 {
        self.monotonic_origin_us.load(Ordering::Relaxed) + self.passed_ms.load(Ordering::Relaxed) * 1_000
    }

    fn wall_ms(&self) -> u64 {
        let since_start = i64::try_from(self.passed_ms.load(Ordering::Relaxed)).unwrap_or(i64::MAX);
        let wall = self.wall_start_ms + since_start + self.wall_offset_ms.load(Ordering::Relaxed);
        u64::try_from(wall).unwrap_or_default()
    }

    /// Uses the monotonic clock's origin as the boot id, because each boot draws a new one.
    fn uptime(&self) -> Option<Uptime> {
        Some(Uptime { boot: self.monotonic_origin_us.load(Ordering::Relaxed).into(), us: self.monotonic_us() })
    }
}

/// Random numbers from the seed.
pub struct MachineEntropy(Mutex<SeededRng>);

impl MachineEntropy {
    pub fn new(seed: u64, machine: u16) -> Arc<MachineEntropy> {
        Arc::new(MachineEntropy(Mutex::new(SeededRng::new(seed, &format!("entropy of machine {machine}")))))
    }
}

impl Entropy for MachineEntropy {
    fn nonce(&self) -> u128 {
        let mut rng = self.0.lock();
        u128::from(rng.next_u64()) << 64 | u128::from(rng.next_u64())
    }
}
