//! Stops the operating system's clocks for the thread of a run, by replacing a function of libc.
//!
//! The product reads these clocks only for statistics. But each new statistics period creates a hash map, and that
//! changes the iteration order of all later ones.

use std::cell::Cell;

thread_local!(static IS_STOPPED: Cell<bool> = const { Cell::new(false) });

/// Makes all clocks show one fixed time to the calling thread.
pub(crate) fn stop() {
    IS_STOPPED.set(true);
}

/// Reads a clock, like the function of libc with this name and these arguments.
///
/// # Safety
/// `time` must be valid for a write.
#[cfg(target_os = "linux")]
#[unsafe(no_mangle)]
#[allow(unsafe_code, reason = "there is no other way to take the place of a function of libc")]
pub unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    if !IS_STOPPED.get() {
        // SAFETY: the system call takes the arguments of this function.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as libc::c_int;
    }
    // SAFETY: the caller guarantees that `time` may be written.
    unsafe { time.write(libc::timespec { tv_sec: 1_800_000_000, tv_nsec: 0 }) };
    0
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::time::{Instant, SystemTime};

    use crate::randomness::seeded;

    #[test]
    fn a_run_cannot_see_the_real_time() {
        let read = || (Instant::now(), SystemTime::now());
        let (outside, inside) = (read(), seeded(1, read).unwrap());
        assert_eq!(seeded(1, read).unwrap(), inside);
        assert_ne!(read(), outside);
    }
}
