//! A shard's queue of commands that wait for the next log entry. It provides the backpressure, because the actor's
//! mailbox is unbounded.
//!
//! The queue is fair. No caller may fill it alone, and the large commands of different callers go out round-robin. They
//! may fill only part of an entry, so that small commands fit in too. Only a single very large one may take all of it.

use std::{
    collections::VecDeque,
    hash::{BuildHasher, RandomState},
};

use onceward_core::{
    command::{BATCH_BYTES_MAX, BATCH_COMMANDS_MAX, BATCH_ROWS_MAX, Command},
    fair::{FairBudget, FairQueue},
};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::protocol::{outcome::NotApplied, pending::Ticket};

/// The most bytes of commands that may be queued for one shard. The shard processes that much in a fraction of a
/// second. A single caller may use half of it.
const PENDING_BYTES_MAX: usize = 32 << 20;
/// Each command counts as at least this many bytes of the queue's capacity, which limits the queue to 32 768 commands.
const COMMAND_BYTES_MIN: usize = 1 << 10;
/// A command that writes more rows than this, or has more than [`SMALL_BYTES_MAX`], is large. It then takes turns with
/// other callers' large commands.
const SMALL_ROWS_MAX: usize = 16;
const SMALL_BYTES_MAX: usize = 16 << 10;
/// The most bytes of large commands in one log entry, which leaves the rest for small ones. A single command may exceed
/// it.
const LARGE_BYTES_MAX: usize = BATCH_BYTES_MAX / 4 * 3;

/// A command that waits for a log entry, or to be forwarded.
#[derive(Debug)]
pub(crate) struct PendingCommand {
    pub command: Command,
    /// An upper bound for the command's encoded size, in bytes.
    pub size: usize,
    pub ticket: Ticket,
}

impl PendingCommand {
    pub(crate) fn new(command: Command, ticket: Ticket) -> PendingCommand {
        PendingCommand { size: command.size_estimate(), command, ticket }
    }
}

/// Identifies a caller by a hash of its name. The hash is keyed, so that nobody can craft a name that uses up another
/// caller's share of the queue.
type CallerHash = u64;

#[derive(Debug)]
struct QueuedCommand {
    job: PendingCommand,
    caller: CallerHash,
    /// An estimate of how many rows the command writes.
    rows: usize,
}

impl QueuedCommand {
    fn is_small(&self) -> bool {
        self.rows <= SMALL_ROWS_MAX && self.job.size <= SMALL_BYTES_MAX
    }

    /// Returns how many bytes of the queue's capacity the command counts as.
    fn weight(&self) -> usize {
        self.job.size.max(COMMAND_BYTES_MIN)
    }
}

#[derive(Debug)]
struct QueueState {
    /// The small commands of all callers, first in, first out.
    small: VecDeque<QueuedCommand>,
    large: FairQueue<CallerHash, QueuedCommand>,
    large_count: usize,
    shares: FairBudget<CallerHash>,
}

impl Default for QueueState {
    fn default() -> QueueState {
        let shares = FairBudget::new(PENDING_BYTES_MAX);
        QueueState { small: VecDeque::new(), large: FairQueue::default(), large_count: 0, shares }
    }
}

impl QueueState {
    fn len(&self) -> usize {
        self.small.len() + self.large_count
    }

    /// Takes the large command of the next caller in turn, if it fits into the log entry. Any command fits into an
    /// empty one.
    fn pop_large_if_fits(&mut self, entry: &EntryBuilder) -> Option<QueuedCommand> {
        let next = self.large.pop_if(|_, next| {
            let fits = entry.rows + next.rows <= BATCH_ROWS_MAX && entry.bytes + next.job.size <= LARGE_BYTES_MAX;
            entry.jobs.is_empty() || fits
        })?;
        self.large_count -= 1;
        Some(next)
    }

    fn pop_small_if_fits(&mut self, entry: &EntryBuilder) -> Option<QueuedCommand> {
        let next = self.small.front()?;
        let fits = entry.jobs.is_empty() || entry.bytes + next.job.size <= BATCH_BYTES_MAX;
        if fits { self.small.pop_front() } else { None }
    }

    /// Moves a command from the queue into the log entry, unless its deadline has passed or its caller has stopped
    /// waiting.
    fn move_to_entry(&mut self, next: QueuedCommand, entry: &mut EntryBuilder, now: Instant) {
        self.shares.release(next.caller, next.weight());
        let QueuedCommand { job, rows, .. } = next;
        if job.ticket.deadline <= now {
            job.ticket.refuse(NotApplied::DeadlinePassed);
        } else if job.ticket.try_claim() {
            entry.bytes += job.size;
            entry.rows += rows;
            entry.jobs.push(job);
        }
    }
}

/// The commands collected so far for the next log entry, with their total size.
#[derive(Default)]
struct EntryBuilder {
    jobs: Vec<PendingCommand>,
    bytes: usize,
    rows: usize,
}

#[derive(Debug, Default)]
pub(crate) struct CommandQueue {
    queue: Mutex<QueueState>,
    hasher: RandomState,
}

impl CommandQueue {
    /// Queues a command that writes about `rows` rows. It is refused if the queue is full, or if the caller has used up
    /// its share. Returns true if the queue was empty, in which case the actor must be woken.
    pub(crate) fn push(&self, job: PendingCommand, rows: usize) -> Result<bool, NotApplied> {
        let caller = self.hasher.hash_one(job.command.caller());
        let waiting = QueuedCommand { job, caller, rows };
        let weight = waiting.weight();
        let mut queue = self.queue.lock();
        if !queue.shares.has_capacity(weight) || !queue.shares.may_take(caller, weight) {
            drop(queue);
            waiting.job.ticket.refuse(NotApplied::Overloaded);
            return Err(NotApplied::Overloaded);
        }
        queue.shares.take(caller, weight);
        if waiting.is_small() {
            queue.small.push_back(waiting);
        } else {
            queue.large.push(caller, waiting);
            queue.large_count += 1;
        }
        Ok(queue.len() == 1)
    }

    /// Takes the commands for one log entry, and drops those whose deadline has passed or whose callers have stopped
    /// waiting. From here on, a caller that times out is told that the outcome is unknown.
    pub(crate) fn take_batch(&self, now: Instant) -> Vec<PendingCommand> {
        let mut entry = EntryBuilder::default();
        let mut queue = self.queue.lock();
        // Large commands go first, or a steady stream of small ones would starve them. Their own limit leaves space for
        // small ones.
        while let Some(next) = queue.pop_large_if_fits(&entry) {
            queue.move_to_entry(next, &mut entry, now);
        }
        while entry.jobs.len() < BATCH_COMMANDS_MAX
            && let Some(next) = queue.pop_small_if_fits(&entry)
        {
            queue.move_to_entry(next, &mut entry, now);
        }
        entry.jobs
    }

    /// Empties the queue, and tells each caller that its command was not applied.
    pub(crate) fn refuse_all(&self, why: NotApplied) {
        let QueueState { small, mut large, .. } = std::mem::take(&mut *self.queue.lock());
        for waiting in small.into_iter().chain(std::iter::from_fn(|| large.pop())) {
            waiting.job.ticket.refuse(why);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.queue.lock().len()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use onceward_core::{
        command::Caller,
        idempotency::{AbandonCommand, Account, Key},
        time::ShardTime,
    };

    use super::*;
    use crate::protocol::{outcome::CommandOutcome, pending::PendingOutcomes};

    fn job_with_command(command: Command, size: usize, deadline: Instant) -> (PendingCommand, PendingOutcomes) {
        let mut answer = PendingOutcomes::default();
        (PendingCommand { command, size, ticket: answer.add(deadline) }, answer)
    }

    fn job(size: usize, deadline: Instant) -> (PendingCommand, PendingOutcomes) {
        job_with_command(Command::Expire { up_to: ShardTime::ZERO, limit: 1 }, size, deadline)
    }

    /// Returns a job whose caller is `account`, and the means to wait for its outcome.
    fn job_for_account(account: &str, size: usize) -> (PendingCommand, PendingOutcomes) {
        let (account, key) = (Account::parse(account).unwrap(), Key::parse("k").unwrap());
        let command = Command::Abandon(AbandonCommand { account, key, token: 1, retires: false });
        job_with_command(command, size, Instant::now() + Duration::from_secs(60))
    }

    fn account(job: &PendingCommand) -> &str {
        match job.command.caller() {
            Caller::Account(account) => account,
            other => panic!("{other:?}"),
        }
    }

    fn accounts(batch: &[PendingCommand]) -> Vec<&str> {
        batch.iter().map(account).collect()
    }

    #[test]
    fn caller_that_fills_its_share_of_the_queue_is_refused_but_others_are_not() {
        let pending = CommandQueue::default();
        let mut answers = Vec::new();
        let mut push = |account: &str, size| {
            let (job, answer) = job_for_account(account, size);
            answers.push(answer);
            pending.push(job, 1).is_ok()
        };
        let taken = (0..1_000).filter(|_| push("hostile", 256 << 10)).count();
        assert_eq!(taken * (256 << 10), PENDING_BYTES_MAX / 2);
        assert!((0..1_000).all(|_| push("normal", 500)));
    }

    #[test]
    fn large_commands_of_different_callers_are_interleaved_across_entries() {
        let pending = CommandQueue::default();
        let mut answers = Vec::new();
        let mut push = |account: &str, rows| {
            let (job, answer) = job_for_account(account, 500);
            answers.push(answer);
            assert!(pending.push(job, rows).is_ok());
        };
        (0..3).for_each(|_| push("hostile", 3 * BATCH_ROWS_MAX));
        (0..4).for_each(|_| push("busy", BATCH_ROWS_MAX / 2));
        push("normal", 1);
        let next = || pending.take_batch(Instant::now());
        assert_eq!(accounts(&next()), ["hostile", "normal"]);
        assert_eq!(accounts(&next()), ["busy", "busy"]);
        assert_eq!(accounts(&next()), ["hostile"]);
        assert_eq!(accounts(&next()), ["busy", "busy"]);
        assert_eq!(accounts(&next()), ["hostile"]);
        assert!(next().is_empty() && pending.len() == 0);
    }

    #[test]
    fn log_entry_stays_within_its_size_limit() {
        let pending = CommandQueue::default();
        let now = Instant::now();
        let mut answers = Vec::new();
        for size in [BATCH_BYTES_MAX / 2; 3] {
            let (job, answer) = job(size, now + Duration::from_secs(60));
            answers.push(answer);
            assert!(pending.push(job, 1).is_ok());
        }
        for _ in 0..100 {
            let (job, answer) = job(SMALL_BYTES_MAX, now + Duration::from_secs(60));
            answers.push(answer);
            assert!(pending.push(job, 1).is_ok());
        }
        let mut count = 0;
        while pending.len() > 0 {
            let batch = pending.take_batch(now);
            assert!(batch.iter().map(|job| job.size).sum::<usize>() <= BATCH_BYTES_MAX && batch.len() > 1);
            count += batch.len();
        }
        assert_eq!(count, 103);
    }

    #[tokio::test]
    async fn command_past_its_deadline_is_refused_and_never_proposed() {
        let pending = CommandQueue::default();
        let now = Instant::now();
        let (late, mut answer) = job(1, now);
        assert!(pending.push(late, 1).is_ok());
        assert!(pending.take_batch(now).is_empty());
        assert!(matches!(
            answer.next().await.unwrap()[..],
            [(0, CommandOutcome::NotApplied(NotApplied::DeadlinePassed))]
        ));
    }
}
