//! G14: estimates never exceed the limit. Each call is charged what it settled, or else its estimate, and a debt is
//! paid before the next admission. A repeated settlement gets the same answer.

use super::{Request, counts, gather::counters};
use crate::{
    history::{History, MeterKind, Reply},
    time::seconds,
    verdict::{Checker, Verdict},
};

pub struct ReservationChecker;

impl Checker for ReservationChecker {
    fn promise(&self) -> &'static str {
        "G14"
    }

    fn check(&self, history: &History) -> Verdict {
        let (mut verdict, mut counters) = (Verdict::new(self.promise()), counters(history));
        counters.retain(|counter| counter.meter.kind != MeterKind::Slots && counter.has_leases());
        counts::judge(&counters, &mut verdict);
        let requests = || counters.iter().flat_map(|counter| counter.requests.iter().map(move |it| (counter, it)));
        for (counter, wrong) in requests().filter_map(|(counter, it)| Some((counter, it.wrong_settlement()?))) {
            verdict.violated(format!("{counter}: {wrong}"));
        }
        verdict.judged("settled leases", requests().filter(|(_, request)| request.settled().is_some()).count());
        verdict.truncated()
    }
}

impl Request<'_> {
    pub(super) fn wrong_settlement(&self) -> Option<String> {
        let (id, first) = (self.id?, self.settled());
        self.settlements.iter().find_map(|settlement| {
            let operation = settlement.operation;
            let is_admitted = self.admitted.is_some_and(|admission| admission.until_us() < operation.invoked_us);
            let has_one_cost = self.settlements.iter().all(|other| other.cost == settlement.cost);
            let wrong = match operation.reply()? {
                Reply::Counted { .. } if first?.cost != settlement.cost => "is accepted with a second cost",
                Reply::Counted { .. } if first?.count != settlement.count => "gets another answer than the first",
                Reply::NotFound if settlement.is_alone && is_admitted => "finds no lease",
                Reply::Mismatch if settlement.is_alone && has_one_cost => "is refused, although none had another cost",
                _ => return None,
            };
            Some(format!("the settlement of {id} at {} {wrong}", seconds(operation.returned_us)))
        })
    }
}
