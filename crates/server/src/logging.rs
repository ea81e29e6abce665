//! Sets up logging to stderr, as text or JSON.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    io::{self, IsTerminal},
    panic, thread,
};

use onceward_settings::{LogFormat, LogLevel, LogSettings};
use onceward_tasks::stderr;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::{filter::Targets, fmt, layer::SubscriberExt, util::SubscriberInitExt};

/// Starts logging. Call it once per process.
pub fn start(settings: &LogSettings) {
    let registry = tracing_subscriber::registry().with(level_filter(settings.level));
    let colours = io::stderr().is_terminal();
    match settings.format {
        LogFormat::Text => registry.with(fmt::layer().with_ansi(colours).with_writer(|| QueuedStderr)).init(),
        LogFormat::Json => registry.with(fmt::layer().json().with_writer(|| QueuedStderr)).init(),
    }
    // Replace the default panic hook, which could block on standard error.
    panic::set_hook(Box::new(|panic| {
        let trace = Some(Backtrace::capture()).filter(|trace| trace.status() == BacktraceStatus::Captured);
        let (thread, trace) = (thread::current(), trace.map(|trace| trace.to_string()).unwrap_or_default());
        stderr::write(format!("thread '{}' {panic}\n{trace}", thread.name().unwrap_or("<unnamed>")));
        // Flush, because the process may abort next.
        if !stderr::is_stalled() {
            stderr::flush();
        }
    }));
}

/// A writer that queues each write as one line for standard error.
struct QueuedStderr;

impl io::Write for QueuedStderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        stderr::write(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn level_filter(level: LogLevel) -> Targets {
    let own = match level {
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    };
    // Libraries' `info` messages are of interest only to their authors.
    let library_level = match level {
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Trace => LevelFilter::TRACE,
        _ => LevelFilter::WARN,
    };
    // Silence openraft. It warns in each shard about every heartbeat that a stopped node misses, which the transport
    // already logs once. It also logs an error when a request reaches a stopping group. Its real errors reach
    // `consensus`, which logs them.
    let raft_level = match level {
        LogLevel::Debug | LogLevel::Trace => library_level,
        _ => LevelFilter::OFF,
    };
    // Targets match by prefix, so this covers all crates of the project, including future ones.
    Targets::new().with_default(library_level).with_target("openraft", raft_level).with_target("onceward", own)
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn openraft_warnings_are_hidden_unless_debug_logging_is_on() {
        let says = |level, target, event_level| level_filter(level).would_enable(target, &event_level);
        assert!(!says(LogLevel::Info, "openraft::replication", Level::WARN));
        assert!(says(LogLevel::Debug, "openraft::replication", Level::WARN));
        assert!(says(LogLevel::Info, "rocksdb", Level::WARN));
    }

    /// An explicit list of crates in the filter would hide the log lines of a crate that somebody forgot to add.
    #[test]
    fn every_onceward_crate_logs_at_the_configured_level() {
        let ours = include_str!("../Cargo.toml")
            .lines()
            .filter_map(|line| line.split(['.', ' ']).next())
            .filter(|name| name.starts_with("onceward-"));
        let ours: Vec<String> = ours.map(|name| format!("{}::part", name.replace('-', "_"))).collect();
        assert!(ours.contains(&"onceward_dispatch::part".to_owned()), "{ours:?}");
        for target in ours.iter().map(String::as_str).chain(["onceward_server::process", "onceward"]) {
            assert!(level_filter(LogLevel::Debug).would_enable(target, &Level::DEBUG), "{target}");
            assert!(!level_filter(LogLevel::Info).would_enable(target, &Level::DEBUG), "{target}");
        }
    }
}
