//! The progress of a run. On a terminal it is one line that is updated, and elsewhere a line for every event.

use std::{
    io::{IsTerminal as _, Write as _, stderr},
    sync::Arc,
    time::{Duration, Instant},
};

use onceward_checkers::history::CallOutcome;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::recorder::Recorder;

const TICK: Duration = Duration::from_millis(500);

/// The progress display of a run. Clones write to the same line.
#[derive(Clone)]
pub struct ProgressDisplay {
    inner: Arc<Inner>,
}

struct Inner {
    started: Instant,
    terminal: bool,
    /// What is happening now.
    doing: Mutex<String>,
}

impl ProgressDisplay {
    pub fn new() -> ProgressDisplay {
        let inner = Inner { started: Instant::now(), terminal: stderr().is_terminal(), doing: Mutex::default() };
        ProgressDisplay { inner: Arc::new(inner) }
    }

    /// Sets the description of the current activity.
    pub fn set_status(&self, doing: &str) {
        doing.clone_into(&mut self.inner.doing.lock());
        if !self.inner.terminal {
            eprintln!("{}  {doing}", self.elapsed());
        }
    }

    /// Keeps the line of a terminal up to date until it is stopped.
    pub async fn show(self, recorder: Recorder, stop: CancellationToken) {
        if !self.inner.terminal {
            return;
        }
        let mut counts = Counts::default();
        loop {
            recorder.with(|history| {
                for operation in &history.operations[counts.seen..] {
                    counts.add(&operation.outcome);
                }
            });
            let doing = self.inner.doing.lock().clone();
            let Counts { seen, refused, unknown } = counts;
            // "Erase in line" removes the rest of a longer line.
            eprint!("\r\x1b[K{}  {seen} calls, {refused} refused, {unknown} unknown  {doing}", self.elapsed());
            // An error of the terminal cannot be shown on the terminal.
            drop(stderr().flush());
            tokio::select! {
                () = tokio::time::sleep(TICK) => {}
                () = stop.cancelled() => break eprintln!("\r\x1b[K"),
            }
        }
    }

    fn elapsed(&self) -> String {
        let seconds = self.inner.started.elapsed().as_secs();
        format!("{:>3}:{:02}", seconds / 60, seconds % 60)
    }
}

impl Default for ProgressDisplay {
    fn default() -> ProgressDisplay {
        ProgressDisplay::new()
    }
}

#[derive(Default)]
struct Counts {
    seen: usize,
    refused: usize,
    unknown: usize,
}

impl Counts {
    fn add(&mut self, outcome: &CallOutcome) {
        self.seen += 1;
        match outcome {
            CallOutcome::Refused => self.refused += 1,
            CallOutcome::Unknown => self.unknown += 1,
            CallOutcome::Answered { .. } | CallOutcome::Unexpected { .. } => {}
        }
    }
}
