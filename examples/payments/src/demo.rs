//! Deliberate failures for tests and demonstrations. They work only with `--demo`.

use std::{str::FromStr, time::Duration};

use axum::http::HeaderMap;
use clap::ValueEnum;

const PAUSE_HEADER: &str = "x-demo-pause";
/// The longest injected delay, which exceeds the leases of all demonstrations.
const PAUSE_MS_MAX: u64 = 60_000;

/// The steps at which an attempt can be slow or die.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Step {
    /// The attempt has the key and has done nothing yet
    #[value(name = "after-begin")]
    Begun,
    /// The payment is written but not committed
    #[value(name = "after-insert")]
    Inserted,
    /// The payment is committed, but Onceward doesn't know it yet
    #[value(name = "after-commit")]
    Committed,
    /// Onceward has the answer, but the client doesn't
    #[value(name = "after-complete")]
    Completed,
}

/// The failures to inject into every attempt in this process.
#[derive(Debug, Clone)]
pub struct Rehearsal {
    pub crash_at: Option<Step>,
    pub work: Duration,
}

/// The failures to inject into one attempt.
#[derive(Debug, Clone, Default)]
pub struct Faults {
    crash_at: Option<Step>,
    pauses: Vec<(Step, Duration)>,
}

impl Faults {
    /// Returns the failures for a request. There are none unless the process was started with `--demo`.
    pub fn of(rehearsal: Option<&Rehearsal>, headers: &HeaderMap) -> Result<Faults, String> {
        let Some(Rehearsal { crash_at, work }) = rehearsal else { return Ok(Faults::default()) };
        let mut pauses = vec![(Step::Begun, *work)];
        if let Some(value) = headers.get(PAUSE_HEADER) {
            pauses.push(parse_pause(value.to_str().unwrap_or_default())?);
        }
        Ok(Faults { crash_at: *crash_at, pauses })
    }

    /// Stalls or crashes if a failure is configured for this step.
    pub async fn reached(&self, step: Step) {
        tokio::time::sleep(self.pause_or_crash(step)).await;
    }

    /// Like [`Faults::reached`], for threads that may block.
    pub fn reached_blocking(&self, step: Step) {
        std::thread::sleep(self.pause_or_crash(step));
    }

    fn pause_or_crash(&self, step: Step) -> Duration {
        if self.crash_at == Some(step) {
            tracing::warn!(?step, "aborting, because of --crash-at");
            std::process::abort();
        }
        self.pauses.iter().filter(|(at, _)| *at == step).map(|(_, pause)| *pause).sum()
    }
}

fn parse_pause(text: &str) -> Result<(Step, Duration), String> {
    let wrong = || format!("{PAUSE_HEADER}: say STEP=MS, at most {PAUSE_MS_MAX}, not {text:?}");
    let (step, wait_ms) = text.split_once('=').ok_or_else(wrong)?;
    let step = Step::from_str(step, false).map_err(|_| wrong())?;
    let wait_ms = u64::from_str(wait_ms).ok().filter(|wait_ms| *wait_ms <= PAUSE_MS_MAX).ok_or_else(wrong)?;
    Ok((step, Duration::from_millis(wait_ms)))
}
