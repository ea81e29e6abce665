//! Detects when the user presses Enter.

use std::{io, thread, time::Duration};

use rustix::{
    io::{ioctl_fionread, read},
    process::getpgrp,
    termios::tcgetpgrp,
};
use tokio::sync::mpsc;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns a channel that gets a message for each line of standard input.
pub fn enter_presses() -> mpsc::Receiver<()> {
    let (sender, presses) = mpsc::channel(1);
    // Use a plain thread, because a pending read through tokio would keep the process from exiting.
    thread::spawn(move || while read_line() && sender.blocking_send(()).is_ok() {});
    presses
}

/// Reads one line, and returns `false` at the end of the input. On a terminal, Ctrl-D doesn't count as the end.
fn read_line() -> bool {
    let (stdin, mut byte) = (io::stdin(), [0]);
    while byte != *b"\n" {
        // Read only in the foreground and when input is ready. A terminal suspends a job that reads in the background,
        // even if the read began in the foreground.
        while tcgetpgrp(&stdin).is_ok_and(|foreground| foreground != getpgrp() || ioctl_fionread(&stdin) == Ok(0)) {
            thread::sleep(POLL_INTERVAL);
        }
        if !read(&stdin, &mut byte).is_ok_and(|bytes| bytes > 0 || tcgetpgrp(&stdin).is_ok()) {
            return false;
        }
    }
    true
}
