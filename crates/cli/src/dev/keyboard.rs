//! Presses of Enter.

use std::{
    io::{self, BufRead},
    thread,
    time::Duration,
};

use rustix::{io::ioctl_fionread, process::getpgrp, termios::tcgetpgrp};
use tokio::sync::mpsc;

const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Returns a channel that gets a message for each line of standard input.
pub fn presses() -> mpsc::Receiver<()> {
    let (sender, presses) = mpsc::channel(1);
    // A read through tokio would keep the process from exiting.
    thread::spawn(move || while read_line() && sender.blocking_send(()).is_ok() {});
    presses
}

/// Returns `false` at the end of the input.
fn read_line() -> bool {
    let stdin = io::stdin();
    // A terminal stops a job that reads in the background, also if the read began in the foreground.
    while tcgetpgrp(&stdin).is_ok_and(|foreground| foreground != getpgrp() || ioctl_fionread(&stdin) == Ok(0)) {
        thread::sleep(LOOK_EVERY);
    }
    stdin.lock().skip_until(b'\n').is_ok_and(|bytes| bytes > 0)
}
