//! The commands that a caller waits for. However many they are, they share one timer and one wake-up.
//!
//! Each command has a [`Ticket`], which travels with it through a queue. The ticket decides the race between the
//! command's deadline and its handover to a log or another node. Before the handover, the command is certainly not
//! applied. Afterwards, it may be.

use std::{
    future::poll_fn,
    mem,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use onceward_core::{
    command::Reply,
    faults::{self, Fault},
};
use onceward_trace::Span;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::outcome::{CommandOutcome, NotApplied};

/// The outcomes of some commands, each with the command's index.
pub(crate) type IndexedOutcomes = Vec<(usize, CommandOutcome<Reply>)>;

#[derive(Debug, Default)]
pub(crate) struct PendingOutcomes(Arc<Mutex<Shared>>);

#[derive(Debug, Default)]
struct Shared {
    /// The stage and the deadline of each command.
    commands: Vec<(Stage, Instant)>,
    /// The outcomes that the caller has not taken yet.
    outcomes: IndexedOutcomes,
    caller: Option<Waker>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Queued,
    HandedOver,
    Ended,
}

impl Shared {
    /// Gives a command its outcome, unless it has one. Without `outcome`, it gets what its stage allows us to say.
    fn end(&mut self, index: usize, outcome: Option<CommandOutcome<Reply>>) {
        let by_stage = match mem::replace(&mut self.commands[index].0, Stage::Ended) {
            Stage::Ended => return,
            Stage::HandedOver if !faults::active(Fault::RefuseAfterHandOver) => CommandOutcome::Unknown,
            Stage::Queued | Stage::HandedOver => CommandOutcome::NotApplied(NotApplied::DeadlinePassed),
        };
        self.outcomes.push((index, outcome.unwrap_or(by_stage)));
    }

    fn poll_outcomes(&mut self, task: &Context<'_>) -> Poll<()> {
        if !self.outcomes.is_empty() {
            return Poll::Ready(());
        }
        self.caller = Some(task.waker().clone());
        Poll::Pending
    }
}

impl PendingOutcomes {
    /// Adds a command. Its index is the number of those that were added before it.
    pub(crate) fn add(&mut self, deadline: Instant) -> Ticket {
        let mut shared = self.0.lock();
        shared.commands.push((Stage::Queued, deadline));
        Ticket { shared: Some(self.0.clone()), index: shared.commands.len() - 1, deadline, span: Span::default() }
    }

    /// Waits for further outcomes, and returns `None` after the last one. It is cancel safe.
    pub(crate) async fn next(&mut self) -> Option<IndexedOutcomes> {
        let due = {
            let mut shared = self.0.lock();
            if !shared.outcomes.is_empty() {
                return Some(mem::take(&mut shared.outcomes));
            }
            shared.commands.iter().filter(|(stage, _)| *stage != Stage::Ended).map(|(_, deadline)| *deadline).min()?
        };
        let is_due = timeout_at(due, poll_fn(|task| self.0.lock().poll_outcomes(task))).await.is_err();
        let mut shared = self.0.lock();
        for index in 0..shared.commands.len() {
            if is_due && shared.commands[index].1 <= due {
                shared.end(index, None);
            }
        }
        Some(mem::take(&mut shared.outcomes))
    }

    /// Passes a ticket to `send`, and waits for the outcome of that one command.
    pub(crate) async fn of_one(deadline: Instant, send: impl FnOnce(Ticket)) -> CommandOutcome<Reply> {
        let mut pending = PendingOutcomes::default();
        send(pending.add(deadline));
        let (_, outcome) = pending.next().await.and_then(|mut it| it.pop()).expect("each command gets an outcome");
        outcome
    }
}

/// The means to report one command's outcome. Dropping it has the same effect as the command's deadline.
#[derive(Debug)]
pub(crate) struct Ticket {
    /// It is `None` once the ticket has been used.
    shared: Option<Arc<Mutex<Shared>>>,
    index: usize,
    pub deadline: Instant,
    /// A span that ends with the command.
    pub span: Span,
}

impl Ticket {
    /// Claims the command just before it goes to a log or to another node. Returns false if its caller has been told
    /// that it is not applied, in which case it must be dropped.
    pub(crate) fn try_claim(&self) -> bool {
        self.shared.as_ref().is_some_and(|shared| {
            let stage = &mut shared.lock().commands[self.index].0;
            let is_queued = *stage == Stage::Queued;
            if is_queued {
                *stage = Stage::HandedOver;
            }
            is_queued
        })
    }

    pub(crate) fn report(mut self, outcome: CommandOutcome<Reply>) {
        self.end(Some(outcome));
    }

    pub(crate) fn refuse(self, why: NotApplied) {
        self.report(CommandOutcome::NotApplied(why));
    }

    fn end(&mut self, outcome: Option<CommandOutcome<Reply>>) {
        let caller = self.shared.take().and_then(|shared| {
            let mut shared = shared.lock();
            shared.end(self.index, outcome);
            shared.caller.take()
        });
        if let Some(caller) = caller {
            caller.wake();
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.end(None);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    async fn next(pending: &mut PendingOutcomes) -> String {
        format!("{:?}", pending.next().await)
    }

    #[tokio::test]
    async fn at_its_deadline_a_command_is_refused_only_if_it_was_never_handed_over() {
        let mut pending = PendingOutcomes::default();
        let [claimed, queued] = [Instant::now(); 2].map(|deadline| pending.add(deadline));
        let later = pending.add(Instant::now() + Duration::from_secs(3_600));
        assert!(claimed.try_claim());
        assert_eq!(next(&mut pending).await, "Some([(0, Unknown), (1, NotApplied(DeadlinePassed))])");
        assert!(!queued.try_claim());
        claimed.report(CommandOutcome::Applied(Reply::Spend));
        assert!(later.try_claim());
        tokio::spawn(async { later.report(CommandOutcome::Applied(Reply::Recorded)) });
        assert_eq!(next(&mut pending).await, "Some([(2, Applied(Recorded))])", "each has one outcome");
        assert_eq!(next(&mut pending).await, "None");
    }

    #[tokio::test]
    async fn dropped_ticket_ends_its_command_like_the_deadline() {
        let mut pending = PendingOutcomes::default();
        let tickets = [(); 2].map(|()| pending.add(Instant::now() + Duration::from_secs(3_600)));
        assert!(tickets[1].try_claim());
        drop(tickets);
        assert_eq!(next(&mut pending).await, "Some([(0, NotApplied(DeadlinePassed)), (1, Unknown)])");
    }
}
