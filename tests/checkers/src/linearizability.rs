//! Linearizability of one object, by just-in-time linearization (after Lowe, "Testing for linearizability", 2017).
//!
//! The search walks through the starts and ends of calls in time order. It keeps every configuration that explains the
//! responses so far: a state of the object, and the running calls that have already taken effect. A call must take
//! effect before it ends. The cost depends on the number of concurrent calls and not on the length of the history, so
//! histories need not be split. Models may be nondeterministic, and may depend on time, as leases do. The result names
//! the first response that can't be explained.

use std::{
    collections::{HashMap, VecDeque},
    hash::Hash,
};

/// How many steps of the model one object may take, which is a few seconds at most. Without a result by then, it is
/// undecided.
const STEPS_MAX: usize = 1_000_000;
/// How many calls may run at the same time. Calls with an unknown outcome run until the end.
const SLOTS: usize = u128::BITS as usize;

/// A sequential object.
pub(crate) trait Model {
    type Call;
    type State: Clone + Eq + Hash;

    fn initial(&self) -> Self::State;

    /// The states that the object may have after `call` took effect with its outcome, no later than `until_us`. If
    /// there are none, the call cannot have had this outcome.
    fn step(&self, state: &Self::State, call: &Self::Call, until_us: u64) -> Vec<Self::State>;

    /// Whether `step` does the same for these two calls, which never returned. `false` is always correct, but then the
    /// search tries every subset of such calls.
    fn are_equivalent(&self, _one: &Self::Call, _other: &Self::Call) -> bool {
        false
    }
}

/// A call, and the time in which it took effect. If it never returned, it may take effect at any later time, or never.
#[derive(Debug)]
pub(crate) struct Span<C> {
    pub invoked_us: u64,
    pub returned_us: Option<u64>,
    pub call: C,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Linearizability {
    Linearizable,
    /// No order of the calls explains all responses up to that of the call at this index.
    Violated(usize),
    /// There were too many concurrent calls.
    Undecided,
}

struct Configuration<S> {
    state: S,
    /// The slots of running calls that have taken effect.
    done: u128,
}

pub(crate) fn check_linearizable<M: Model>(model: &M, spans: &[Span<M::Call>]) -> Linearizability {
    let mut search = Search {
        model,
        spans,
        slots: vec![None; SLOTS],
        open: 0,
        alike_before: [0; SLOTS],
        steps_left: STEPS_MAX,
        configurations: vec![Configuration { state: model.initial(), done: 0 }],
    };
    for event in events(spans) {
        match event {
            Event::Invoked(at) => {
                let Some(slot) = search.slots.iter().position(Option::is_none) else {
                    return Linearizability::Undecided;
                };
                search.begin(at, slot);
            }
            Event::Returned { at, at_us } => match search.finish(at, at_us) {
                None => return Linearizability::Undecided,
                Some(0) => return Linearizability::Violated(at),
                Some(_) => {}
            },
        }
    }
    Linearizability::Linearizable
}

enum Event {
    Invoked(usize),
    Returned { at: usize, at_us: u64 },
}

/// The events in the order of time. If a start and an end have the same time, the start comes first, because their real
/// order is not known.
fn events<C>(spans: &[Span<C>]) -> impl Iterator<Item = Event> {
    let mut events = Vec::with_capacity(spans.len() * 2);
    for (at, span) in spans.iter().enumerate() {
        events.push((span.invoked_us, 0, at));
        events.extend(span.returned_us.map(|returned_us| (returned_us, 1, at)));
    }
    events.sort_unstable();
    events.into_iter().map(|(at_us, kind, at)| match kind {
        0 => Event::Invoked(at),
        _ => Event::Returned { at, at_us },
    })
}

struct Search<'a, M: Model> {
    model: &'a M,
    spans: &'a [Span<M::Call>],
    /// The running calls.
    slots: Vec<Option<usize>>,
    /// A bit mask of the slots whose calls never return.
    open: u128,
    /// For each slot in `open`, a bit mask of the earlier equivalent calls that never return. It makes no difference
    /// which of them took effect, so they are tried only in the order in which they began.
    alike_before: [u128; SLOTS],
    steps_left: usize,
    configurations: Vec<Configuration<M::State>>,
}

impl<M: Model> Search<'_, M> {
    fn begin(&mut self, call: usize, slot: usize) {
        let span = &self.spans[call];
        if span.returned_us.is_none() {
            for (other, at) in self.slots.iter().enumerate() {
                let is_alike = |at: usize| self.model.are_equivalent(&self.spans[at].call, &span.call);
                if self.open & 1 << other != 0 && at.is_some_and(is_alike) {
                    self.alike_before[slot] |= 1 << other;
                }
            }
            self.open |= 1 << slot;
        }
        self.slots[slot] = Some(call);
    }

    /// Keeps the configurations in which the call has taken effect, and returns their number. `None` if that takes too
    /// long.
    fn finish(&mut self, call: usize, now_us: u64) -> Option<usize> {
        let slot = self.slots.iter().position(|taken| *taken == Some(call)).expect("it was invoked before");
        let bit = 1_u128 << slot;
        let (mut seen, mut finished) = (Frontier::new(self.open), Frontier::new(self.open));
        let mut waiting: VecDeque<_> = std::mem::take(&mut self.configurations).into();
        while let Some(configuration) = waiting.pop_front() {
            if configuration.done & bit != 0 {
                let done = configuration.done & !bit;
                if finished.insert(&configuration.state, done) {
                    self.configurations.push(Configuration { done, ..configuration });
                }
                continue;
            }
            for (other, at) in self.slots.iter().enumerate() {
                let Some(at) = at.filter(|_| configuration.done & (1 << other) == 0) else { continue };
                if self.alike_before[other] & !configuration.done != 0 {
                    continue;
                }
                self.steps_left = self.steps_left.checked_sub(1)?;
                let done = configuration.done | 1 << other;
                for state in self.model.step(&configuration.state, &self.spans[at].call, now_us) {
                    if seen.insert(&state, done) {
                        waiting.push_back(Configuration { state, done });
                    }
                }
            }
        }
        self.slots[slot] = None;
        Some(self.configurations.len())
    }
}

/// The configurations that were found. One is redundant if an equal one needs fewer of the calls that may never take
/// effect.
struct Frontier<S> {
    open: u128,
    least: HashMap<(S, u128), Vec<u128>>,
}

impl<S: Clone + Eq + Hash> Frontier<S> {
    fn new(open: u128) -> Frontier<S> {
        Frontier { open, least: HashMap::new() }
    }

    /// Adds the configuration unless it is redundant, and returns whether it was added.
    fn insert(&mut self, state: &S, done: u128) -> bool {
        let needs = done & self.open;
        let others = self.least.entry((state.clone(), done & !self.open)).or_default();
        let gains = others.iter().all(|other| other & needs != *other);
        if gains {
            others.retain(|other| other & needs != needs);
            others.push(needs);
        }
        gains
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A register with a number, which can be written, increased and read.
    struct Register;

    #[derive(Debug, PartialEq)]
    enum Access {
        Write(u8),
        Increase,
        Read(u8),
    }

    impl Model for Register {
        type Call = Access;
        type State = u8;

        fn initial(&self) -> u8 {
            0
        }

        fn step(&self, state: &u8, call: &Access, _until_us: u64) -> Vec<u8> {
            match call {
                Access::Write(value) => vec![*value],
                Access::Increase => vec![state + 1],
                Access::Read(value) if value == state => vec![*value],
                Access::Read(_) => Vec::new(),
            }
        }

        fn are_equivalent(&self, one: &Access, other: &Access) -> bool {
            one == other
        }
    }

    fn span(invoked_us: u64, returned_us: impl Into<Option<u64>>, call: Access) -> Span<Access> {
        Span { invoked_us, returned_us: returned_us.into(), call }
    }

    use Access::{Increase, Read, Write};

    #[test]
    fn concurrent_calls_take_effect_in_any_order() {
        let history = [span(0, 9, Write(1)), span(1, 8, Write(2)), span(10, 11, Read(1)), span(12, 13, Read(1))];
        assert_eq!(check_linearizable(&Register, &history), Linearizability::Linearizable);
    }

    #[test]
    fn stale_read_is_reported_as_a_violation() {
        let history = [span(0, 9, Write(1)), span(1, 2, Read(1)), span(3, 4, Read(0))];
        assert_eq!(check_linearizable(&Register, &history), Linearizability::Violated(2));
    }

    #[test]
    fn call_with_unknown_outcome_may_apply_late_but_at_most_once() {
        let history =
            |last| [span(0, None, Write(1)), span(1, 2, Read(0)), span(3, 4, Write(2)), span(5, 6, Read(last))];
        assert_eq!(check_linearizable(&Register, &history(1)), Linearizability::Linearizable);
        assert_eq!(check_linearizable(&Register, &history(2)), Linearizability::Linearizable);
        assert_eq!(check_linearizable(&Register, &history(0)), Linearizability::Violated(3));
        let twice = [
            span(0, None, Write(1)),
            span(1, 2, Read(1)),
            span(3, 4, Write(2)),
            span(5, 6, Read(2)),
            span(7, 8, Read(1)),
        ];
        assert_eq!(check_linearizable(&Register, &twice), Linearizability::Violated(4));
    }

    #[test]
    fn too_many_concurrent_calls_leave_the_result_undecided() {
        let history: Vec<_> = (0..200).map(|_| span(0, None, Write(1))).collect();
        assert_eq!(check_linearizable(&Register, &history), Linearizability::Undecided);
    }

    #[test]
    fn many_equal_calls_of_unknown_outcome_are_decided() {
        let judged = |read| {
            let unknown = (0..100).map(|_| span(0, None, Increase));
            check_linearizable(
                &Register,
                &unknown.chain([span(1, 2, Read(50)), span(3, 4, Read(read))]).collect::<Vec<_>>(),
            )
        };
        assert_eq!([50, 100].map(judged), [Linearizability::Linearizable; 2]);
        assert_eq!([49, 101].map(judged), [Linearizability::Violated(101); 2]);
    }

    /// Decides linearizability by brute force, trying every order of the calls.
    fn is_linearizable(state: u8, left: &[&Span<Access>]) -> bool {
        // A call may be next if no other one returned before it began.
        let may_be_next = |next: &Span<Access>| {
            !left.iter().any(|other| other.returned_us.is_some_and(|returned_us| returned_us < next.invoked_us))
        };
        left.iter().all(|span| span.returned_us.is_none())
            || left.iter().enumerate().filter(|(_, next)| may_be_next(next)).any(|(place, next)| {
                let others: Vec<_> = left.iter().enumerate().filter(|(at, _)| *at != place).map(|(_, s)| *s).collect();
                Register.step(&state, &next.call, 0).into_iter().any(|state| is_linearizable(state, &others))
            })
    }

    fn any_span() -> impl Strategy<Value = Span<Access>> {
        let call = (0..5, 0..3_u8).prop_map(|(kind, value)| match kind {
            0 | 1 => Read(value),
            2 | 3 => Write(value),
            _ => Increase,
        });
        (0..8_u64, 0..6_u64, prop::bool::weighted(0.4), call).prop_map(|(invoked_us, took_us, unknown, call)| {
            let open = unknown && !matches!(call, Read(_));
            Span { invoked_us, returned_us: (!open).then_some(invoked_us + took_us), call }
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]

        #[test]
        fn result_matches_a_brute_force_search(spans in prop::collection::vec(any_span(), 0..7)) {
            let expected = is_linearizable(0, &spans.iter().collect::<Vec<_>>());
            prop_assert_eq!(check_linearizable(&Register, &spans) == Linearizability::Linearizable, expected);
        }
    }
}
