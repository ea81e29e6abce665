//! Remembers panics, even those that a task, an actor or openraft catches.

use std::panic;

use parking_lot::Mutex;

static FIRST: Mutex<Option<String>> = Mutex::new(None);

/// Starts to remember the first panic of the process.
pub fn watch() {
    panic::set_hook(Box::new(|what| {
        eprintln!("{what}");
        FIRST.lock().get_or_insert_with(|| what.to_string());
    }));
}

pub fn first() -> Option<String> {
    FIRST.lock().clone()
}
