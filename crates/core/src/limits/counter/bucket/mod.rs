//! A bucket's row: its fill, and the grants outstanding on it.
//!
//! A grant is an amount already debited for somebody to spend. While it is outstanding the bucket refills only to
//! capacity − outstanding, and one that ends unsettled counts as spent: whoever it was given to, and whatever became
//! of them, the bucket never admits more than it may.
//!
//! A bucket catches up over the shard's debits as it does over the changes of its policy, see [`super::succession`].

use serde::{Deserialize, Serialize};

use super::{
    Subject,
    fill::Fill,
    ledger::Ledger,
    succession::{RowAdvance, Succession},
};
use crate::{
    faults::{self, Fault},
    format::{Capability, Format},
    limits::{
        bounds::{BURST_MAX, GRANTS_MAX},
        items::HoldId,
        policy::{
            chain::PolicyChain,
            terms::{Allowance, Escrow, Terms},
        },
        results::{ItemResult, Usage},
    },
    time::ShardTime,
};

/// The default bucket catches up as the bucket of this key, which can have no override.
pub(crate) const DEFAULT_KEY: &str = "";

/// See [`Bucket::without_row`] for a bucket that has no row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bucket {
    /// The revision that created the policy. If the policy was deleted and created again, the row counts as absent.
    pub(crate) created_revision: u64,
    /// The revision of the policy whose terms `fill` follows.
    revision: u64,
    /// Begins anew with each reset; what was admitted in another epoch can't be given back to this one.
    pub(crate) epoch: u64,
    /// When the row was brought up to date.
    pub(crate) as_of: ShardTime,
    pub(crate) fill: Fill,
    /// By ascending end.
    grants: Vec<Grant>,
    #[serde(default)]
    pub(crate) advance: Option<RowAdvance>,
    #[serde(default, skip_serializing_if = "Books::is_default")]
    pub(crate) books: Books,
    /// The row's advance, if it is that of a former leader and is yet to be taken.
    #[serde(skip)]
    owed: Option<Owed>,
    /// All debits that are later than `as_of`.
    #[serde(skip)]
    coming: Option<Owed>,
    /// Holds in the leader's memory have set these tokens aside. They are still in `fill`.
    #[serde(skip)]
    pub(crate) held: u64,
    /// What was taken for a former leader since the row was read.
    #[serde(skip)]
    pub(crate) taken_for_former: u64,
}

/// The plan that a bucket is counted under, and what is set aside of it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Books {
    /// The plan whose terms `fill` follows.
    pub(crate) plan: Option<String>,
    /// These costs are taken like all others. They are listed so that results can tell them apart.
    pub(crate) ledger: Ledger,
}

impl Books {
    fn is_default(&self) -> bool {
        self.plan.is_none() && self.ledger.is_empty()
    }
}

/// Tokens that a former leader may have admitted, or may admit yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Owed {
    tokens: u64,
    /// Until then they are kept back, then they are taken.
    taken_at: ShardTime,
}

impl Owed {
    /// Returns both as one, which is taken at the later time.
    fn sum(one: Option<Owed>, other: Option<Owed>) -> Option<Owed> {
        let (Some(one), Some(other)) = (one, other) else { return one.or(other) };
        Some(Owed { tokens: one.tokens.saturating_add(other.tokens), taken_at: one.taken_at.max(other.taken_at) })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub(crate) id: HoldId,
    /// The newest attempt that holds it.
    pub(crate) holder: u128,
    pub(crate) granted: u64,
    /// How much of it is known to be spent.
    pub(crate) spent_total: u64,
    pub(crate) ends_at: ShardTime,
}

impl Grant {
    fn outstanding(&self) -> u64 {
        self.granted.saturating_sub(self.spent_total)
    }
}

impl Bucket {
    fn full(chain: &PolicyChain, plan: Option<&str>, now: ShardTime) -> Bucket {
        Bucket {
            created_revision: chain.created_revision,
            revision: chain.newest().revision,
            epoch: 0,
            as_of: now,
            fill: Fill::Full,
            grants: Vec::new(),
            advance: None,
            books: Books { plan: plan.map(str::to_owned), ledger: Ledger::default() },
            owed: None,
            coming: None,
            held: 0,
            taken_for_former: 0,
        }
    }

    /// Returns the bucket of a key that has no row. Without an override, it is a copy of its plan's `default` bucket.
    /// Otherwise it was full at the policy's last change, and has paid the debits since.
    pub(crate) fn without_row(
        chain: &PolicyChain,
        key: &str,
        plan: Option<&str>,
        default: Option<Bucket>,
        succession: &Succession,
        now: ShardTime,
    ) -> Bucket {
        let newest = chain.newest();
        let pays = !faults::active(Fault::DebitOnlyRows);
        if let Some(mut bucket) = default.filter(|_| pays && !newest.spec.overrides.contains_key(key)) {
            bucket.catch_up(chain, DEFAULT_KEY, succession, now);
            return bucket;
        }
        let counted = newest.counted(key, plan);
        let full_at = match counted {
            Allowance::Limit(terms) if pays && terms.advance() > 0 => {
                ShardTime(now.0.saturating_sub(terms.debit_lasts_us())).max(chain.changed_at()).min(now)
            }
            _ => now,
        };
        let mut bucket = Bucket::full(chain, plan, full_at);
        bucket.go_on(counted, chain, succession, now);
        bucket
    }

    /// Brings the bucket to `now` and to the newest revision, piece by piece over the changes, debits and grants' ends
    /// between. Returns whether the revision is another one.
    pub(crate) fn catch_up(&mut self, chain: &PolicyChain, key: &str, succession: &Succession, now: ShardTime) -> bool {
        self.owed = self
            .advance
            .filter(|&advance| succession.owes(advance))
            .map(|advance| Owed { tokens: advance.tokens, taken_at: succession.former_silent_at() });
        let newest = chain.newest();
        let lagged = self.revision != newest.revision;
        if lagged {
            self.follow(chain, key, succession);
            self.revision = newest.revision;
        }
        self.go_on(newest.counted(key, self.plan()), chain, succession, now);
        lagged
    }

    fn follow(&mut self, chain: &PolicyChain, key: &str, succession: &Succession) {
        let course = chain.course(key, self.plan(), self.revision);
        let mut before = course.first;
        for &(stamp, counted) in &course.then {
            // Where it isn't known what held, no token comes back, and a debit takes all.
            let loses_all = before.is_none() && succession.has_debit_within(self.as_of, stamp);
            self.go_on(before.unwrap_or(Allowance::Deny), chain, succession, stamp);
            if loses_all {
                self.take(&chain.newest().spec.terms(), BURST_MAX);
            }
            // Full under every policy is only what nobody can have taken from.
            if matches!(before, Some(Allowance::Limit(_))) && self.grants.is_empty() && self.owed.is_none() {
                self.fill.note_if_full(self.as_of);
            }
            self.change(counted);
            before = Some(counted);
        }
    }

    /// Time passes under one allowance, and the bucket pays the debits on its way.
    pub(crate) fn go_on(
        &mut self,
        allowance: Allowance,
        chain: &PolicyChain,
        succession: &Succession,
        until: ShardTime,
    ) {
        self.coming = None;
        let debits = succession.debits_after(self.as_of);
        if let Allowance::Limit(terms) = allowance
            && !debits.is_empty()
            && let advance @ 1.. = terms.advance()
        {
            if let Some(due) = succession.forgotten_after(self.as_of)
                && !chain.had_escrow_off(self.as_of, due)
            {
                self.pass(allowance, due.min(until));
                self.take(&terms, terms.burst());
            }
            for &due in debits.iter().filter(|&&due| !chain.had_escrow_off(ShardTime(due.0.saturating_sub(1)), due)) {
                if due > until {
                    self.coming = Owed::sum(self.coming, Some(Owed { tokens: advance, taken_at: due }));
                } else {
                    self.pass(allowance, due);
                    self.take_for_former(&terms, advance);
                }
            }
        }
        self.pass(allowance, until);
        self.books.ledger.lapse(until);
    }

    pub(crate) fn plan(&self) -> Option<&str> {
        self.books.plan.as_deref()
    }

    /// Goes over to the plan of `without_row`, which is the bucket that the key would have under that plan if it had no row.
    /// What is used stays used, as a debt if need be. The holds in the leader's memory count as spent.
    pub(crate) fn switch(&mut self, of: Subject<'_>, without_row: &Bucket, succession: &Succession) {
        let (from, to) = (of.terms(self.plan()), of.terms(without_row.plan()));
        let counted = |plan| of.chain.newest().counted(of.key, plan);
        let is_alike = counted(self.plan()) == counted(without_row.plan());
        self.books.plan = without_row.books.plan.clone();
        let held = std::mem::take(&mut self.held);
        self.charge(&from, held);
        if is_alike {
            return;
        }
        // A former leader may have admitted the advance of either plan.
        self.take_up_to(&from, self.coming.map_or(0, |coming| coming.tokens));
        if faults::active(Fault::SwitchRefills) {
            self.fill = Fill::Full;
        }
        self.fill.switch(&to, self.as_of, self.outstanding());
        self.take_up_to(&to, without_row.lacks(&to));
        self.go_on(Allowance::Limit(to), of.chain, succession, self.as_of);
    }

    /// Makes no debt. A key that switches to and fro pays a debit each time, and would otherwise be denied long after it.
    fn take_up_to(&mut self, terms: &Terms, tokens: u64) {
        self.charge(terms, tokens.min(self.fill.left(terms, self.as_of, self.outstanding())));
    }

    fn take_for_former(&mut self, terms: &Terms, tokens: u64) {
        if !faults::active(Fault::ForgetAdvance) {
            self.take(terms, tokens);
            self.taken_for_former = self.taken_for_former.saturating_add(tokens);
        }
    }

    /// Time passes between two debits. What is owed is taken when it is due, but not while the key is denied: then nothing
    /// refills, and nothing is admitted.
    fn pass(&mut self, allowance: Allowance, until: ShardTime) {
        if let Allowance::Limit(terms) = allowance
            && let Some(owed) = self.owed.take_if(|owed| owed.taken_at <= until)
        {
            self.pass_grants(allowance, owed.taken_at);
            self.take_for_former(&terms, owed.tokens);
            self.advance = None;
        }
        self.pass_grants(allowance, until);
    }

    /// Time passes, piecewise over the grants that end meanwhile.
    fn pass_grants(&mut self, allowance: Allowance, until: ShardTime) {
        loop {
            let next = self.grants.first().map_or(until, |grant| grant.ends_at.min(until)).max(self.as_of);
            if let Allowance::Limit(terms) = allowance {
                self.fill.refill(&terms, next.since_us(self.as_of), self.outstanding());
            }
            self.as_of = next;
            let ended = self.grants.iter().take_while(|grant| grant.ends_at <= next).count();
            for grant in self.grants.drain(..ended) {
                self.fill.spend_aside(next, grant.outstanding());
            }
            if next >= until {
                return;
            }
        }
    }

    fn change(&mut self, to: Allowance) {
        if let Allowance::Limit(terms) = to {
            let reserved = self.outstanding();
            self.fill.change(&terms, self.as_of, reserved);
        }
    }

    fn outstanding(&self) -> u64 {
        self.grants.iter().fold(0, |sum, grant| sum.saturating_add(grant.outstanding()))
    }

    /// Tokens that are kept back for what a former leader may still admit.
    fn kept_back(&self) -> u64 {
        let owed = Owed::sum(self.owed, self.coming);
        owed.filter(|_| !faults::active(Fault::KeepNothingBack)).map_or(0, |owed| owed.tokens)
    }

    /// Whole tokens that can be taken.
    pub(crate) fn left(&self, terms: &Terms) -> u64 {
        self.left_with_held(terms).saturating_sub(self.held)
    }

    fn left_with_held(&self, terms: &Terms) -> u64 {
        let left = self.fill.left(terms, self.as_of, self.outstanding());
        left.saturating_sub(self.kept_back()).min(terms.burst())
    }

    /// Returns how many tokens the fill lacks of its capacity, rounded up.
    pub(crate) fn lacks(&self, terms: &Terms) -> u64 {
        terms.burst().saturating_sub(self.fill.left(terms, self.as_of, self.outstanding()))
    }

    /// Whether `cost` would fit if every hold were given back, in the log and in memory.
    pub(crate) fn fits_without_holds(&self, terms: &Terms, cost: u64) -> bool {
        let leased = self.books.ledger.in_holds().saturating_sub(self.fill.debt(self.as_of, 0));
        if cost > terms.burst() {
            return false;
        }
        let cost = cost.saturating_sub(leased);
        if self.grants.is_empty() {
            return cost <= self.left_with_held(terms);
        }
        let mut fill = self.fill.clone();
        fill.put_back(self.outstanding(), 0);
        cost <= fill.left(terms, self.as_of, 0).saturating_sub(self.kept_back())
    }

    pub(crate) fn take(&mut self, terms: &Terms, cost: u64) {
        self.fill.take(terms, self.as_of, cost);
    }

    /// Takes a cost, and leaves a debt if it doesn't fit.
    pub(crate) fn charge(&mut self, terms: &Terms, cost: u64) {
        if cost > 0 {
            self.fill.charge(terms, self.as_of, cost);
        }
    }

    /// Takes `cost` for somebody to spend until the grant ends.
    pub(crate) fn grant(&mut self, terms: &Terms, id: HoldId, holder: u128, cost: u64, ends_at: ShardTime) {
        self.fill.set_aside(terms, self.as_of, cost);
        if self.grants.len() >= GRANTS_MAX {
            let soonest = self.grants.remove(0);
            self.fill.spend_aside(self.as_of, soonest.outstanding());
        }
        self.insert(Grant { id, holder, granted: cost, spent_total: 0, ends_at });
    }

    /// Another attempt holds the same, too.
    pub(crate) fn pass_on(&mut self, id: HoldId, holder: u128, ends_at: ShardTime) {
        if let Some(at) = self.grants.iter().position(|grant| grant.id == id) {
            let grant = self.grants.remove(at);
            self.insert(Grant { holder, ends_at, ..grant });
        }
    }

    fn insert(&mut self, grant: Grant) {
        let at = self.grants.partition_point(|other| other.ends_at <= grant.ends_at);
        self.grants.insert(at, grant);
    }

    /// Ends a grant: spent, or given back. A grant that isn't there was spent. A reset in between changes nothing, because
    /// it kept back what was outstanding.
    pub(crate) fn settle(&mut self, id: HoldId, holder: u128, spent: bool) {
        let Some(at) = self.grants.iter().position(|grant| grant.id == id && grant.holder == holder) else { return };
        let grant = self.grants.remove(at);
        if spent {
            self.fill.spend_aside(self.as_of, grant.outstanding());
        } else {
            let reserved = self.outstanding();
            let times = if faults::active(Fault::AbortTwice) { 2 } else { 1 };
            self.fill.put_back(grant.outstanding() * times, reserved);
        }
    }

    /// Gives back what was taken at `taken_at` in `epoch`, and returns how much of it arrived.
    pub(crate) fn refund(&mut self, epoch: u64, taken_at: ShardTime, cost: u64) -> u64 {
        if epoch != self.epoch {
            return 0;
        }
        let reserved = self.outstanding();
        self.fill.refund(self.as_of, taken_at, cost, reserved)
    }

    /// Begins a new epoch, full but for what is outstanding: that comes back, or is spent, when its grant ends.
    pub(crate) fn reset(&mut self, terms: Terms) {
        self.epoch = self.epoch.saturating_add(1);
        self.books.ledger = Ledger::default();
        self.fill = Fill::brimful(&terms, self.as_of, self.outstanding());
    }

    /// µs until `tokens` can be taken if nobody else asks; `None` when never. Holds count as spent now: most are settled
    /// within milliseconds, and only those of a coordinator that died last until they lapse.
    pub(crate) fn wait_us(&self, terms: &Terms, tokens: u64) -> Option<u64> {
        if self.held > 0 {
            let mut spent = Bucket { held: 0, ..self.clone() };
            spent.take(terms, self.held);
            return spent.wait_us(terms, tokens);
        }
        let Some(owed) = Owed::sum(self.owed, self.coming) else { return self.wait_without_owed_us(terms, tokens) };
        let before = self.wait_without_owed_us(terms, tokens.saturating_add(owed.tokens));
        before.filter(|&wait_us| self.as_of.plus_us(wait_us) < owed.taken_at).or_else(|| {
            let mut later = Bucket { owed: Some(owed), ..self.clone() };
            later.pass(Allowance::Limit(*terms), owed.taken_at);
            Some(later.as_of.since_us(self.as_of).saturating_add(later.wait_without_owed_us(terms, tokens)?))
        })
    }

    fn wait_without_owed_us(&self, terms: &Terms, tokens: u64) -> Option<u64> {
        let lapses = self.grants.iter().map(|grant| (self.as_of, grant.outstanding()));
        self.fill.wait_us(terms, self.as_of, tokens, self.outstanding(), lapses)
    }

    /// The bucket is about to be written. Until its shard is first opened, it gets the advance that a leader of format 2 needs.
    pub(crate) fn set_row_advance(&mut self, terms: &Terms, escrow: Escrow, succession: &Succession) {
        if succession.gives_row_advance(self.as_of) {
            let tokens = terms.row_advance(escrow);
            self.advance = (tokens > 0).then_some(RowAdvance { term: succession.term, tokens });
        } else if succession.was_ever_open() && self.owed.is_none() {
            self.advance = None;
        }
        if self.advance.is_some() {
            // What a successor takes off a full bucket is missing under any later policy, too.
            self.fill.open(terms, self.as_of);
        }
    }

    /// µs until the bucket is at capacity again; `u64::MAX` when it doesn't refill.
    pub(crate) fn full_after_us(&self, terms: &Terms) -> u64 {
        self.wait_us(terms, terms.burst()).unwrap_or(u64::MAX)
    }

    /// Full under every policy, with nothing to come: the row says no more than an absent one.
    pub(crate) fn is_full(&self, allowance: Allowance) -> bool {
        self.grants.is_empty()
            && self.owed.is_none()
            && self.books.ledger.is_empty()
            && match allowance {
                Allowance::Limit(terms) => self.full_after_us(&terms) == 0,
                _ => self.fill == Fill::Full,
            }
    }

    /// What is told about the bucket as it stands; `cost` is what was asked for and, if not `allowed`, not taken.
    pub(crate) fn report(&self, terms: &Terms, cost: u64, allowed: bool, format: Format) -> ItemResult {
        let remaining = self.left(terms);
        let has_more_after = format.has(Capability::Plans);
        ItemResult {
            allowed,
            exempt: false,
            limit: terms.burst(),
            remaining,
            retry_after_us: if allowed { Some(0) } else { self.wait_us(terms, cost) },
            reset_after_us: self.full_after_us(terms),
            window_us: terms.fill_us(),
            more_after_us: if has_more_after { self.wait_us(terms, remaining + 1) } else { None },
            usage: if format.has(Capability::Plans) {
                self.usage(terms, remaining, (!allowed).then_some(cost))
            } else {
                None
            },
        }
    }

    fn usage(&self, terms: &Terms, remaining: u64, denied: Option<u64>) -> Option<Box<Usage>> {
        let (debt, reserved) = (self.fill.debt(self.as_of, self.outstanding()), self.books.ledger.reserved.total());
        if self.books.is_default() && debt == 0 {
            return None;
        }
        let used = (terms.burst() - remaining).saturating_add(debt).saturating_sub(reserved);
        let is_denied_by_reservations = denied.is_some_and(|cost| used.saturating_add(cost) <= terms.burst());
        let plan = self.books.plan.clone();
        Some(Box::new(Usage { plan, used, reserved, debt, is_denied_by_reservations, ..Usage::default() }))
    }
}
