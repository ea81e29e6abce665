//! Tracks the disk's free space, and refuses commands that add data while it is below the watermark.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use onceward_core::command::Command;

use crate::protocol::outcome::NotApplied;

/// The longest interval between two polls of the free disk space.
pub(crate) const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The shortest interval between two polls of the free disk space.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// An upper bound on a node's write rate. It is used to schedule the next poll before the watermark can be reached.
const WRITTEN_BYTES_PER_MS: u64 = 256 << 10;
/// The poll interval while the disk is nearly full. It is short because an election may make this node a leader again,
/// and it then refuses writes until it has handed the leadership over.
const POLL_INTERVAL_WHILE_LOW: Duration = Duration::from_millis(200);

/// The value of `free_bytes` before the first poll.
const UNKNOWN: u64 = u64::MAX;

/// The disk's last measured free space, and whether it is below the watermark.
#[derive(Debug)]
pub(crate) struct DiskWatermark {
    pub min_free_bytes: u64,
    free_bytes: AtomicU64,
    is_low: AtomicBool,
}

impl DiskWatermark {
    pub(crate) fn new(min_free_bytes: u64) -> DiskWatermark {
        DiskWatermark { min_free_bytes, free_bytes: AtomicU64::new(UNKNOWN), is_low: AtomicBool::new(false) }
    }

    /// Whether the disk is nearly full, so that this node refuses commands that add data.
    pub(crate) fn is_low(&self) -> bool {
        self.is_low.load(Ordering::Relaxed)
    }

    /// Returns the free space at the last poll, or `None` before the first one.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        Some(self.free_bytes.load(Ordering::Relaxed)).filter(|free| *free != UNKNOWN)
    }

    /// Checks whether the node may log this command. Fails if the disk is nearly full and the command adds data.
    pub(crate) fn check_command_allowed(&self, command: &Command) -> Result<(), NotApplied> {
        if self.is_low() && command.may_add_data() { Err(NotApplied::DiskLow) } else { Ok(()) }
    }

    pub(crate) fn describe(&self) -> String {
        format!(
            "the disk is nearly full: {} bytes are free, and below {} nothing is taken that grows",
            self.free_bytes().unwrap_or_default(),
            self.min_free_bytes
        )
    }

    /// Records the latest measurement of the free space.
    pub(crate) fn record_free_bytes(&self, free_bytes: u64) {
        self.free_bytes.store(free_bytes, Ordering::Relaxed);
    }

    /// Makes the node refuse commands that add data, or accept them again.
    pub(crate) fn set_low(&self, is_low: bool) {
        self.is_low.store(is_low, Ordering::Relaxed);
    }

    /// Returns how long to wait before polling the free space again.
    pub(crate) fn poll_interval(&self, free_bytes: u64) -> Duration {
        if self.is_low() {
            return POLL_INTERVAL_WHILE_LOW;
        }
        let headroom = free_bytes.saturating_sub(self.min_free_bytes);
        Duration::from_millis(headroom / WRITTEN_BYTES_PER_MS).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)
    }

    /// Returns whether `free_bytes` counts as nearly full. Once the disk is low, it must get a fifth above the
    /// watermark to recover (hysteresis).
    pub(crate) fn counts_as_low(&self, free_bytes: u64) -> bool {
        let recovery_bytes = self.min_free_bytes / 5 * onceward_storage::limits::RESUME_WRITES_FIFTHS;
        free_bytes < if self.is_low() { recovery_bytes } else { self.min_free_bytes }
    }
}

#[cfg(test)]
mod tests {
    use onceward_core::{
        idempotency::{AbandonCommand, Account, DeleteRecordCommand, Key},
        limits::{CheckCommand, CheckItem},
    };

    use super::*;

    fn check() -> Command {
        let items = vec![CheckItem::new("p", "k", 1)];
        Command::Check(CheckCommand { items, request_id: None })
    }

    #[test]
    fn low_disk_refuses_only_commands_that_add_data_until_well_above_the_watermark() {
        let disk = DiskWatermark::new(1_000);
        let (account, key) = (Account::parse("a").unwrap(), Key::parse("k").unwrap());
        let delete = Command::DeleteRecord(DeleteRecordCommand {
            account: account.clone(),
            key: key.clone(),
            only_indeterminate: false,
        });
        let abandon = Command::Abandon(AbandonCommand { account, key, token: 1, retires: false });
        let mut see = |free_bytes| {
            let is_low = disk.counts_as_low(free_bytes);
            disk.set_low(is_low);
            assert!([&delete, &abandon].into_iter().all(|command| disk.check_command_allowed(command) == Ok(())));
            disk.check_command_allowed(&check()).is_ok()
        };
        assert_eq!([1_000, 999, 1_000, 1_199, 1_200, 1_000].map(&mut see), [true, false, false, false, true, true]);
    }

    #[test]
    fn next_poll_comes_before_the_watermark_could_be_reached() {
        let disk = DiskWatermark::new(1 << 30);
        assert_eq!(disk.poll_interval(1 << 40), POLL_INTERVAL_MAX);
        assert_eq!(disk.poll_interval((1 << 30) + (50 << 20)), Duration::from_millis(200));
        assert_eq!(disk.poll_interval(1 << 20), POLL_INTERVAL_MIN);
    }

    #[test]
    fn disk_is_never_low_when_the_watermark_is_zero() {
        let disk = DiskWatermark::new(0);
        assert!(!disk.counts_as_low(0));
    }
}
