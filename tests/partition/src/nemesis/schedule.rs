//! Decides which nemesis acts when. It is a pure function of kinds, order, duration and seed, so that a run can be
//! repeated.
//!
//! A plan consists of rounds with fault-free pauses between them. With `Order::InTurn`, a round is one nemesis. With
//! `Order::Combined`, it is many nemeses that overlap.

use std::{fmt, time::Duration};

use onceward_tests::rng::SeededRng;

use super::NemesisKind;

/// The length of the fault-free pause after a round. It is for comparing state hashes, and lets limits and leases run
/// without faults.
const CALM_MS: (u64, u64) = (2_500, 4_500);
/// The average extra time that a round takes for undoing, healing and hashing.
const ROUND_OVERHEAD: Duration = Duration::from_millis(2_500);
/// If the first pass over all kinds does not fit, its steps are shortened, but not below this fraction of their length,
/// because nemeses need time to have an effect.
const SHORTENED_MIN: f64 = 0.5;
/// The length of a round of overlapping nemeses.
const ROUND_MS: (u64, u64) = (35_000, 55_000);
/// The time between the starts of two nemeses of a round.
const START_GAP_MS: (u64, u64) = (500, 4_000);
/// How much longer than planned a nemesis may occupy its group while it undoes its fault.
const SLACK: Duration = Duration::from_secs(3);
/// The most nemeses that act at once. With more, there is nothing left to observe.
const AT_ONCE_MAX: usize = 4;
/// The greatest multiple of the duration that [`too_short`] tries when it looks for one that is long enough.
const LONGER_MAX: u32 = 60;
/// The last sixth of a mixed run comes after the upgrade is finished.
const FINISHED_PARTS: u32 = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Order {
    /// One at a time, with calm between them.
    #[default]
    InTurn,
    /// Several at a time, if they go together.
    Combined,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    pub seed: u64,
    pub rounds: Vec<Round>,
}

/// The nemeses that act between two fault-free pauses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Round {
    /// The steps, in the order in which they start.
    pub steps: Vec<Step>,
    pub calm: Duration,
}

/// One scheduled nemesis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    /// The time since the start of the round.
    pub after: Duration,
    pub lasts: Duration,
    pub kind: NemesisKind,
    /// Decides what the nemesis acts on.
    pub seed: u64,
}

/// Plans the nemeses of a run. With `Order::InTurn`, every kind acts at least once, even if that takes longer than the
/// duration. The first pass has the given order, and each further pass is shuffled. With `Order::Combined`, all kinds
/// act equally often, as far as they can overlap.
pub fn plan(kinds: &[NemesisKind], order: Order, duration: Duration, seed: u64) -> Plan {
    let mut rng = SeededRng::new(seed, "nemeses");
    let rounds = match order {
        Order::InTurn => in_turn(kinds, duration, &mut rng),
        Order::Combined => combined(kinds, duration, Vec::new(), &mut rng),
    };
    Plan { seed, rounds }
}

/// Plans a mixed-version run. A change of builds comes first, and is one of the nemeses until the upgrade is finished.
/// After that the other nemeses go on, if there is time for a whole round.
pub fn mixed_plan(kinds: &[NemesisKind], order: Order, duration: Duration, seed: u64) -> Plan {
    let mut rng = SeededRng::new(seed, "nemeses");
    let rest = duration / FINISHED_PARTS;
    let with_changes = [&[NemesisKind::ChangeBuilds], kinds].concat();
    let mut rounds = match order {
        Order::InTurn => in_turn(&with_changes, duration - rest, &mut rng),
        Order::Combined => combined(&with_changes, duration - rest, vec![NemesisKind::ChangeBuilds], &mut rng),
    };
    let finish = step(NemesisKind::FinishUpgrade, Duration::ZERO, &mut rng);
    rounds.push(Round { steps: vec![finish], calm: between(CALM_MS, &mut rng) });
    if rest >= Duration::from_millis(ROUND_MS.0) {
        let mut begins = Duration::ZERO;
        let later = plan(kinds, order, rest, rng.next_u64()).rounds.into_iter();
        rounds.extend(later.take_while(|round| {
            let is_in_time = begins < rest;
            begins += round.length();
            is_in_time
        }));
    }
    Plan { seed, rounds }
}

/// [`plan`] or [`mixed_plan`].
pub type Planner = fn(&[NemesisKind], Order, Duration, u64) -> Plan;

/// Says which kinds would not act, because the duration is too short for all of them, and how long it must be.
pub fn too_short(plan: Planner, kinds: &[NemesisKind], order: Order, duration: Duration, seed: u64) -> Option<String> {
    let missing = |duration| {
        let plan = plan(kinds, order, duration, seed);
        let acts =
            |kind: &NemesisKind| plan.rounds.iter().flat_map(|round| &round.steps).any(|step| step.kind == *kind);
        kinds.iter().filter(|kind| !acts(kind)).map(|kind| kind.name()).collect::<Vec<_>>()
    };
    let left_out = missing(duration);
    if left_out.is_empty() {
        return None;
    }
    let enough = (2..=LONGER_MAX).map(|times| duration * times).find(|duration| missing(*duration).is_empty());
    let advice = enough.map(|enough| format!(": all nemeses act with --time {}s", enough.as_secs()));
    Some(format!("{} s are too short for {}{}", duration.as_secs(), left_out.join(", "), advice.unwrap_or_default()))
}

fn in_turn(kinds: &[NemesisKind], duration: Duration, rng: &mut SeededRng) -> Vec<Round> {
    let mut pass = kinds.to_vec();
    let (mut rounds, mut elapsed) = (Vec::new(), Duration::ZERO);
    let mut first = true;
    loop {
        let mut steps: Vec<Step> = pass.iter().map(|kind| step(*kind, Duration::ZERO, rng)).collect();
        if first {
            shorten(&mut steps, duration);
        }
        for step in steps {
            let bout = Round { steps: vec![step], calm: between(CALM_MS, rng) };
            elapsed += bout.length();
            if !first && elapsed > duration {
                return rounds;
            }
            rounds.push(bout);
        }
        first = false;
        rng.shuffle(&mut pass);
    }
}

/// Shortens the steps so that all fit one after the other, if that is possible.
fn shorten(steps: &mut [Step], duration: Duration) {
    let beside = (ROUND_OVERHEAD + Duration::from_millis(CALM_MS.1)) * steps.len() as u32;
    let acting: Duration = steps.iter().map(|step| step.lasts).sum();
    let part = duration.saturating_sub(beside).as_secs_f64() / acting.as_secs_f64();
    for step in steps {
        step.lasts = to_millis(step.lasts.mul_f64(part.clamp(SHORTENED_MIN, 1.0)));
    }
}

/// Plans rounds of overlapping nemeses. The kinds in `waiting` act first.
fn combined(
    kinds: &[NemesisKind],
    duration: Duration,
    mut waiting: Vec<NemesisKind>,
    rng: &mut SeededRng,
) -> Vec<Round> {
    let (mut rounds, mut elapsed): (Vec<Round>, _) = (Vec::new(), Duration::ZERO);
    while elapsed < duration || rounds.is_empty() {
        let left = duration.saturating_sub(elapsed);
        let length = between(ROUND_MS, rng);
        // It is better to make the last round longer than to add a short one in which little overlaps.
        let length = if left < length + Duration::from_millis(ROUND_MS.0) { left } else { length };
        let round = Round { steps: overlapping(kinds, length, &mut waiting, rng), calm: between(CALM_MS, rng) };
        elapsed += round.length();
        rounds.push(round);
    }
    rounds
}

/// Plans the steps of one round. `waiting` holds the kinds that have not acted yet in the current pass.
fn overlapping(
    kinds: &[NemesisKind],
    length: Duration,
    waiting: &mut Vec<NemesisKind>,
    rng: &mut SeededRng,
) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut after = Duration::ZERO;
    loop {
        if waiting.is_empty() {
            waiting.extend(kinds);
            rng.shuffle(waiting);
        }
        let active: Vec<&Step> = steps.iter().filter(|step| after < step.after + step.lasts + SLACK).collect();
        let fits =
            |kind: &NemesisKind| active.len() < AT_ONCE_MAX && active.iter().all(|step| kind.can_overlap(step.kind));
        if let Some(next) = waiting.iter().position(fits) {
            let step = step(waiting.remove(next), after, rng);
            if !steps.is_empty() && step.after + step.lasts > length {
                return steps;
            }
            steps.push(step);
        }
        after += between(START_GAP_MS, rng);
        if after >= length {
            return steps;
        }
    }
}

fn step(kind: NemesisKind, after: Duration, rng: &mut SeededRng) -> Step {
    let lasts = kind.duration_range();
    let lasts = between((lasts.start().as_millis() as u64, lasts.end().as_millis() as u64), rng);
    Step { after, lasts, kind, seed: rng.next_u64() }
}

fn between((least_ms, most_ms): (u64, u64), rng: &mut SeededRng) -> Duration {
    Duration::from_millis(rng.between(least_ms, most_ms))
}

fn to_millis(duration: Duration) -> Duration {
    Duration::from_millis(duration.as_millis() as u64)
}

impl Round {
    /// Returns the estimated length of the round, including its pause.
    pub fn length(&self) -> Duration {
        let acting = self.steps.iter().map(|step| step.after + step.lasts).max().unwrap_or_default();
        acting + ROUND_OVERHEAD + self.calm
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} for {:.1} s", self.kind.name(), self.lasts.as_secs_f64())
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut begins = Duration::ZERO;
        for round in &self.rounds {
            for step in &round.steps {
                writeln!(f, "{:>7.1} s  {step}", (begins + step.after).as_secs_f64())?;
            }
            begins += round.length();
            writeln!(f, "{:>7.1} s  calm", begins.saturating_sub(round.calm).as_secs_f64())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
