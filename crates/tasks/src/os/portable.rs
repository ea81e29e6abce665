//! Substitutes for the Linux-specific calls that need only POSIX.

use std::{io, thread, time::Duration};

use rustix::{
    process::{Signal, getpid, getppid, kill_process},
    time::ClockId,
};

const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Reads a monotonic clock. On macOS, it keeps running while the machine is suspended.
pub fn monotonic_us() -> u64 {
    super::read_clock_us(ClockId::Monotonic)
}

/// Returns `None`, so every start of a node is treated as if the machine had rebooted.
pub fn boot_id() -> Option<u128> {
    None
}

/// Does nothing, because POSIX can only set the priority of the whole process.
pub fn lower_thread_priority() {}

/// Arranges for this process to get SIGTERM when its current parent exits.
pub fn terminate_with_parent() -> io::Result<()> {
    let parent = getppid();
    let watch = move || {
        while getppid() == parent {
            thread::sleep(PARENT_POLL_INTERVAL);
        }
        kill_process(getpid(), Signal::TERM)
    };
    thread::Builder::new().name("parent".to_owned()).spawn(watch).map(drop)
}

#[cfg(test)]
mod tests {
    use std::{
        env,
        io::{BufRead, BufReader},
        process::{Command, Stdio},
    };

    use rustix::process::getpriority_process;

    use super::*;

    #[test]
    fn portable_clock_counts_microseconds_and_has_no_boot_id() {
        let (outer, start_us) = (std::time::Instant::now(), monotonic_us());
        thread::sleep(Duration::from_millis(5));
        let passed_us = u128::from(monotonic_us() - start_us);
        assert!((5_000..=outer.elapsed().as_micros() + 1).contains(&passed_us), "{passed_us}");
        assert_eq!(boot_id(), None);
    }

    #[test]
    fn lowering_the_thread_priority_does_not_change_the_process_priority() {
        let before = getpriority_process(None);
        lower_thread_priority();
        assert_eq!(getpriority_process(None), before);
    }

    #[test]
    fn a_process_lives_as_long_as_its_parent() {
        if env::var_os("IS_CHILD").is_some() {
            terminate_with_parent().unwrap();
            thread::sleep(3 * PARENT_POLL_INTERVAL);
            eprintln!("alive");
            thread::sleep(Duration::from_secs(60));
            return eprintln!("orphaned");
        }
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"IS_CHILD=1 "$0" --nocapture as_long_as_its_parent >/dev/null & wait"#]);
        let mut parent = shell.arg(env::current_exe().unwrap()).stderr(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(parent.stderr.take().unwrap()).lines().map(Result::unwrap);
        let first = lines.next();
        parent.kill().unwrap();
        parent.wait().unwrap();
        assert_eq!((first.as_deref(), lines.next()), (Some("alive"), None));
    }
}
