//! The checker, which validates the history of one bucket.
//!
//! The rate-limit guarantee (G1) holds over every interval exactly if an ideal bucket has enough tokens for each
//! admission. In a schedule without faults, a second ideal bucket must also have too few for each denial, and every
//! peek must lie between the two.

use onceward_core::limits::Escrow;

use crate::{
    ideal::{Bound, IdealBucket},
    story::{Coverage, CoverageCase, Event, KeyRule, Moment},
};

/// The prefix of the error message if too much was admitted.
pub const G1: &str = "G1 is broken";
/// The number of events that an error message quotes.
const QUOTED: usize = 40;

struct BucketChecker {
    rule: Option<KeyRule>,
    upper: IdealBucket,
    lower: IdealBucket,
    /// The estimates of unsettled leases. They are withheld from the lower bucket, and charged to it at settlement.
    reserved: u64,
    /// The tokens in holds, which a sliding window can't use to pay its debt.
    held: u64,
    calm_flight_us: Option<u64>,
}

pub fn judge(events: &mut [(Moment, Event)], calm_flight_us: Option<u64>, tally: &mut Coverage) -> Result<(), String> {
    events.sort_by_key(|(moment, _)| moment.number);
    let mut judge = BucketChecker::new(calm_flight_us, 0);
    for (place, &(moment, event)) in events.iter().enumerate() {
        judge.apply_event(moment.at_us, event, tally).map_err(|flaw| {
            let quoted = events[place.saturating_sub(QUOTED)..=place].iter();
            let quoted: Vec<String> = quoted.map(|(moment, event)| format!("{} {event:?}", moment.at_us)).collect();
            let (least, most) = (judge.least(), judge.upper.left());
            format!("{flaw}: {least} to {most} are left under {:?} after {}", judge.rule, quoted.join(", "))
        })?;
    }
    Ok(())
}

impl BucketChecker {
    fn new(calm_flight_us: Option<u64>, now_us: u64) -> BucketChecker {
        let lower = IdealBucket::full(Bound::Lower { flight_us: calm_flight_us.unwrap_or(0) }, now_us);
        BucketChecker {
            rule: None,
            upper: IdealBucket::full(Bound::Upper, now_us),
            lower,
            reserved: 0,
            held: 0,
            calm_flight_us,
        }
    }

    fn apply_event(&mut self, now_us: u64, event: Event, tally: &mut Coverage) -> Result<(), &'static str> {
        self.upper.advance_to(now_us, 0);
        self.lower.advance_to(now_us, self.reserved + self.held);
        let is_exempt = self.rule.is_some_and(|rule| rule.is_exempt);
        match event {
            Event::Ruled(rule) => {
                if rule.map(|rule| rule.created_revision) != self.rule.map(|rule| rule.created_revision) {
                    *self = BucketChecker::new(self.calm_flight_us, now_us);
                }
                let (before, terms) = (std::mem::replace(&mut self.rule, rule), rule.and_then(|rule| rule.terms));
                match before.and_then(|rule| rule.by_plan).zip(rule.and_then(|rule| rule.by_plan)) {
                    Some((from, to)) => self.upper.change_plans(from.into_iter().zip(to), terms),
                    None => self.both(|ideal| ideal.change(terms)),
                }
            }
            Event::AdmittedAhead(_) if self.rule.is_some_and(|rule| rule.escrow == Escrow::Off) => {
                return Err("a check was admitted from memory although escrow is off");
            }
            Event::Admitted(cost) | Event::AdmittedAhead(cost) | Event::Promised(cost) | Event::Reserved(cost)
                if cost > self.upper.left() =>
            {
                return Err(G1);
            }
            Event::Admitted(_) | Event::AdmittedAhead(_) if is_exempt => return Err("an exempt key was counted"),
            Event::Admitted(cost) | Event::AdmittedAhead(cost) => self.both(|ideal| ideal.take(cost)),
            Event::Promised(cost) => {
                self.upper.take(cost);
                self.held += cost;
            }
            Event::Reserved(cost) => {
                self.upper.take(cost);
                self.reserved += cost;
            }
            Event::Released(cost) => {
                self.lower.overshoot(cost);
                self.reserved = self.reserved.saturating_sub(cost);
            }
            Event::Charged(cost) => {
                self.lower.take(cost);
                self.held = self.held.saturating_sub(cost);
            }
            Event::Overshot(cost) => {
                tally.add(if cost > self.upper.left() { CoverageCase::Debt } else { CoverageCase::Overshoot }, 1);
                self.both(|ideal| ideal.overshoot(cost));
            }
            Event::Exempted if is_exempt => tally.add(CoverageCase::Exempt, 1),
            Event::Exempted => return Err("a key passed as exempt that is not"),
            Event::Returned { tokens, taken_at_us } => self.both(|ideal| ideal.give(tokens, taken_at_us)),
            Event::Reset => self.both(IdealBucket::reset),
            Event::Denied(_) | Event::Peeked(_) if self.calm_flight_us.is_none() => {}
            Event::Denied(cost) if is_exempt || cost <= self.least() => return Err("a denial has no reason"),
            Event::Denied(_) => tally.add(CoverageCase::JudgedDenial, 1),
            Event::Peeked(left) if (self.least()..=self.upper.left()).contains(&left) => {
                tally.add(CoverageCase::JudgedPeek, 1)
            }
            Event::Peeked(_) => return Err("a peek is wrong"),
        }
        Ok(())
    }

    fn least(&self) -> u64 {
        self.lower.left().saturating_sub(self.reserved)
    }

    fn both(&mut self, act: impl Fn(&mut IdealBucket)) {
        act(&mut self.upper);
        act(&mut self.lower);
    }
}
