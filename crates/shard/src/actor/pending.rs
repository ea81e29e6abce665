//! A shard's queue of commands that wait for the next log entry. It is bounded and refuses commands when it is full;
//! the mailbox of the actor has no bound.
//!
//! Callers share the queue fairly: none may fill it alone, and large commands of different callers take turns. Each
//! entry has room for some large commands, and for small ones of everybody.

use std::{
    collections::VecDeque,
    hash::{BuildHasher, RandomState},
};

use onceward_core::{
    command::{BATCH_BYTES_MAX, BATCH_COMMANDS_MAX, BATCH_ROWS_MAX, Command, Reply},
    fair::{Shares, Turns},
};
use parking_lot::Mutex;
use tokio::{sync::oneshot, time::Instant};

use crate::protocol::outcome::{NotApplied, Outcome, Ticket};

/// Bytes of commands that may wait for one shard: some tens of full entries, a fraction of a second at full speed. One
/// caller alone may have half of it.
const PENDING_BYTES_MAX: usize = 32 << 20;
/// The least that a command counts as, so that no more than 32 768 wait. Nearly all are smaller.
const COMMAND_BYTES_MIN: usize = 1 << 10;
/// A command with more rows or more bytes is large.
const SMALL_ROWS_MAX: usize = 16;
const SMALL_BYTES_MAX: usize = 16 << 10;
/// Bytes of large commands in one entry, to leave room for small ones. A single one may be larger.
const LARGE_BYTES_MAX: usize = BATCH_BYTES_MAX / 4 * 3;

/// A command on its way into the log, and the channel for its outcome.
#[derive(Debug)]
pub(crate) struct Job {
    pub command: Command,
    /// Upper estimate of the command's encoded size in bytes.
    pub size: usize,
    pub deadline: Instant,
    pub ticket: Ticket,
    pub reply: oneshot::Sender<Outcome<Reply>>,
}

impl Job {
    pub(crate) fn refuse(self, why: NotApplied) {
        // This fails when the caller is gone, which is fine.
        let _ = self.reply.send(Outcome::NotApplied(why));
    }
}

/// A caller's hash with a random seed, so that nobody can choose a name that collides with another caller's.
type CallerHash = u64;

/// A job in the queue.
#[derive(Debug)]
struct QueuedJob {
    job: Job,
    caller: CallerHash,
    /// An estimate of the rows that it writes.
    rows: usize,
}

impl QueuedJob {
    fn is_small(&self) -> bool {
        self.rows <= SMALL_ROWS_MAX && self.job.size <= SMALL_BYTES_MAX
    }

    /// How much of the queue's size it uses.
    fn weight(&self) -> usize {
        self.job.size.max(COMMAND_BYTES_MIN)
    }
}

#[derive(Debug)]
struct Queue {
    /// In order of arrival.
    small: VecDeque<QueuedJob>,
    large: Turns<CallerHash, QueuedJob>,
    large_count: usize,
    shares: Shares<CallerHash>,
}

impl Default for Queue {
    fn default() -> Queue {
        let shares = Shares::new(PENDING_BYTES_MAX);
        Queue { small: VecDeque::new(), large: Turns::default(), large_count: 0, shares }
    }
}

impl Queue {
    fn len(&self) -> usize {
        self.small.len() + self.large_count
    }

    /// The next large command that still fits into the entry.
    fn next_large(&mut self, entry: &Entry) -> Option<QueuedJob> {
        let next = self.large.next_turn_if(|_, next| {
            let fits = entry.rows + next.rows <= BATCH_ROWS_MAX && entry.bytes + next.job.size <= LARGE_BYTES_MAX;
            entry.jobs.is_empty() || fits
        })?;
        self.large_count -= 1;
        Some(next)
    }

    fn next_small(&mut self, entry: &Entry) -> Option<QueuedJob> {
        let next = self.small.front()?;
        let fits = entry.jobs.is_empty() || entry.bytes + next.job.size <= BATCH_BYTES_MAX;
        if fits { self.small.pop_front() } else { None }
    }

    /// Puts a command into the entry, or drops it if it is late or its caller gave up.
    fn hand_over(&mut self, next: QueuedJob, entry: &mut Entry, now: Instant) {
        self.shares.give_back(next.caller, next.weight());
        let QueuedJob { job, rows, .. } = next;
        if job.deadline <= now {
            job.refuse(NotApplied::DeadlinePassed);
        } else if job.ticket.hand_over() {
            entry.bytes += job.size;
            entry.rows += rows;
            entry.jobs.push(job);
        }
    }
}

/// A log entry that is being filled.
#[derive(Default)]
struct Entry {
    jobs: Vec<Job>,
    bytes: usize,
    rows: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Pending {
    queue: Mutex<Queue>,
    hasher: RandomState,
}

impl Pending {
    /// Queues a job that writes about `rows` rows. Refuses it if the queue is full, or if this caller has its share
    /// already. True: the queue was empty, so the actor must be told.
    pub(crate) fn push(&self, job: Job, rows: usize) -> Result<bool, NotApplied> {
        let caller = self.hasher.hash_one(job.command.caller());
        let waiting = QueuedJob { job, caller, rows };
        let weight = waiting.weight();
        let mut queue = self.queue.lock();
        if !queue.shares.has_room(weight) || !queue.shares.may_take(caller, weight) {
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

    /// Takes the jobs for one entry. Late jobs, and those whose callers gave up, are dropped. All returned jobs count
    /// as handed over: their callers can no longer be told that they were not applied.
    pub(crate) fn take_batch(&self, now: Instant) -> Vec<Job> {
        let mut entry = Entry::default();
        let mut queue = self.queue.lock();
        // Large ones first. They can't take the room that is reserved for small ones.
        while let Some(next) = queue.next_large(&entry) {
            queue.hand_over(next, &mut entry, now);
        }
        while entry.jobs.len() < BATCH_COMMANDS_MAX
            && let Some(next) = queue.next_small(&entry)
        {
            queue.hand_over(next, &mut entry, now);
        }
        entry.jobs
    }

    /// Refuses everything that waits.
    pub(crate) fn refuse_all(&self, why: NotApplied) {
        let Queue { small, mut large, .. } = std::mem::take(&mut *self.queue.lock());
        for waiting in small.into_iter().chain(std::iter::from_fn(|| large.next_turn())) {
            waiting.job.refuse(why);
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

    fn job_of(command: Command, size: usize, deadline: Instant) -> (Job, oneshot::Receiver<Outcome<Reply>>) {
        let (reply, answer) = oneshot::channel();
        (Job { command, size, deadline, ticket: Ticket::default(), reply }, answer)
    }

    fn job(size: usize, deadline: Instant) -> (Job, oneshot::Receiver<Outcome<Reply>>) {
        job_of(Command::Expire { up_to: ShardTime::ZERO, limit: 1 }, size, deadline)
    }

    /// A command of some account.
    fn of_account(account: &str, size: usize) -> (Job, oneshot::Receiver<Outcome<Reply>>) {
        let (account, key) = (Account::parse(account).unwrap(), Key::parse("k").unwrap());
        let command = Command::Abandon(AbandonCommand { account, key, token: 1 });
        job_of(command, size, Instant::now() + Duration::from_secs(60))
    }

    fn account(job: &Job) -> &str {
        match job.command.caller() {
            Caller::Account(account) => account,
            other => panic!("{other:?}"),
        }
    }

    fn accounts(batch: &[Job]) -> Vec<&str> {
        batch.iter().map(account).collect()
    }

    #[test]
    fn a_caller_that_fills_the_queue_is_refused_and_others_are_not() {
        let pending = Pending::default();
        let mut answers = Vec::new();
        let mut push = |account: &str, size| {
            let (job, answer) = of_account(account, size);
            answers.push(answer);
            pending.push(job, 1).is_ok()
        };
        let taken = (0..1_000).filter(|_| push("hostile", 256 << 10)).count();
        assert_eq!(taken * (256 << 10), PENDING_BYTES_MAX / 2);
        assert!((0..1_000).all(|_| push("normal", 500)));
    }

    #[test]
    fn large_commands_of_one_caller_are_spread_over_entries_and_those_of_others_come_between() {
        let pending = Pending::default();
        let mut answers = Vec::new();
        let mut push = |account: &str, rows| {
            let (job, answer) = of_account(account, 500);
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
    fn an_entry_takes_no_more_bytes_than_its_bound() {
        let pending = Pending::default();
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

    #[test]
    fn what_is_past_its_deadline_is_refused_and_never_handed_over() {
        let pending = Pending::default();
        let now = Instant::now();
        let (late, mut answer) = job(1, now);
        assert!(pending.push(late, 1).is_ok());
        assert!(pending.take_batch(now).is_empty());
        assert!(matches!(answer.try_recv(), Ok(Outcome::NotApplied(NotApplied::DeadlinePassed))));
    }
}
