//! Replaces the operating system's randomness in this program. Everything that asks for it (hash maps, tokio's fair
//! `select!`, openraft's election timeouts) gets numbers from the seed instead, so that the seed decides everything in
//! a run.
//!
//! The standard library and the crate `getrandom` call a function of libc with this name. A function in the program
//! itself takes precedence over it.

use std::{
    ffi::{c_uint, c_void},
    sync::atomic::{AtomicU64, Ordering},
    thread,
};

static STATE: AtomicU64 = AtomicU64::new(0);

/// Runs `work` with random numbers that all depend on the seed. It gets a thread of its own, because the keys of a hash
/// map depend on the first numbers that its thread drew. Returns an error if `work` panics.
pub fn seeded<T: Send>(seed: u64, work: impl FnOnce() -> T + Send) -> thread::Result<T> {
    // This reads the machine's CAs, which takes more hash maps on some machines than on others.
    onceward_tls::default_ca_warnings();
    STATE.store(seed.wrapping_mul(0xd134_2543_de82_ef95).wrapping_add(1), Ordering::Relaxed);
    let work = || {
        crate::real_time::stop();
        work()
    };
    thread::scope(|scope| scope.spawn(work).join())
}

/// The next number of SplitMix64.
fn draw() -> u64 {
    let state = STATE.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
    let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Fills `length` bytes, like the function of libc with this name and these arguments.
///
/// # Safety
/// `buffer` must be valid for writes of `length` bytes.
#[unsafe(no_mangle)]
#[allow(unsafe_code, reason = "there is no other way to take the place of a function of libc")]
pub unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, _flags: c_uint) -> isize {
    for at in 0..length {
        // SAFETY: the caller guarantees that all `length` bytes may be written.
        unsafe { buffer.cast::<u8>().add(at).write(draw() as u8) };
    }
    isize::try_from(length).unwrap_or(isize::MAX)
}
