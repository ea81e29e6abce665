//! Works out the limit checks that a gate runs for a request.

use std::{borrow::Cow, ptr};

use super::{
    DuplicatePart, HashSecret, KeyPart, KeyTemplate, LimitSpec, RequestPartLookup, RouteMatch, bounds::LIMITS_MAX,
    key::KeyPlaceholder, route_match::GuessedRoute,
};
use crate::{
    idempotency::{Account, NameError},
    limits::{CheckItem, PlanChoice},
};

/// The account and the limit checks of one request, which the gate runs before it forwards the request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequestPlan<'g> {
    /// The caller's account, or `None` if the route doesn't need one or the caller is anonymous.
    pub account: Option<Account>,
    pub checks: Vec<CheckItem>,
    /// The limit that each check comes from. The list is empty for checks that the gate makes on its own behalf.
    pub limits: Vec<Cow<'g, LimitSpec>>,
    /// The parts that the request lacked, and for which the client's address was substituted, each with the index of
    /// its check.
    pub missing: Vec<(usize, KeyPart)>,
    /// The number of leading checks whose keys a successful response may reset. The upstream may not have used the keys
    /// of the others.
    pub may_reset: usize,
    /// The indexes of the checks that a guess has added or made stricter.
    pub guessed: Vec<usize>,
    /// The guessed checks that are skipped because they would charge a quota. A block on one of their keys still
    /// applies.
    pub unbilled: Vec<CheckItem>,
    /// The shadow limits that are skipped, because the parts that they need can't be read from the request.
    pub unread_shadows: Vec<&'g LimitSpec>,
}

/// The reason why a gate can't work out a request's checks, and refuses it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlanError {
    /// The request doesn't identify its caller.
    NoAccount,
    Account(NameError),
    /// The request has this part of a key more than once.
    Twice(KeyPart),
    /// Frameworks may read this part in ways that the gate doesn't know. The text says what is allowed.
    Unreadable(KeyPart, &'static str),
    /// The request lacks this part of a quota's key, and its route isn't anonymous.
    Missing(KeyPart),
    /// The possible interpretations of the request together need more than [`LIMITS_MAX`] buckets.
    TooManyReadings,
}

impl<'g> RequestPlan<'g> {
    /// Returns a plan with only these checks, which resets no key.
    pub fn with_only(self, is_kept: impl Fn(&CheckItem) -> bool) -> RequestPlan<'g> {
        let (checks, limits) = self.checks.into_iter().zip(self.limits).filter(|(check, _)| is_kept(check)).unzip();
        RequestPlan { account: self.account, checks, limits, ..RequestPlan::default() }
    }

    /// Adds a guessed check. If the plan already has its counter, that is charged once, by the stricter limit. The
    /// first `fixed` checks are never replaced.
    fn add_guessed_check(&mut self, limit: &'g LimitSpec, check: CheckItem, fixed: usize) -> Result<(), PlanError> {
        let rank = |limit: &LimitSpec, cost| (limit.options.settle.is_some(), cost, limit.options.counts.is_empty());
        match self.checks.iter().position(|known| known.shares_counter_with(&check)) {
            Some(at) if at >= fixed && rank(limit, check.cost) > rank(&self.limits[at], self.checks[at].cost) => {
                (self.limits[at], self.checks[at], self.may_reset) = (Cow::Borrowed(limit), check, 0);
                self.guessed.push(at);
            }
            Some(_) => {}
            None if self.checks.len() >= LIMITS_MAX => return Err(PlanError::TooManyReadings),
            None => {
                self.guessed.push(self.checks.len());
                self.checks.push(check);
                self.limits.push(Cow::Borrowed(limit));
            }
        }
        Ok(())
    }
}

/// Returns whether only the client's address names the caller in a limit's key. Its account and claims do that if it has
/// any, and otherwise any other part of the request may.
fn stands_for_address(limit: &LimitSpec, missing: &[KeyPart]) -> bool {
    let parts = || limit.key.placeholders().map(|slot| &slot.part);
    let is_credential = |part: &KeyPart| matches!(part, KeyPart::Account | KeyPart::Claim(_));
    let has_credential = parts().any(is_credential);
    let may_name =
        |part: &&KeyPart| is_credential(part) || !(has_credential || matches!(part, KeyPart::Method | KeyPart::Route));
    let mut names = parts().filter(may_name).peekable();
    names.peek().is_some() && names.all(|part| *part == KeyPart::Client || missing.contains(part))
}

impl<'g> RouteMatch<'g, '_> {
    /// Works out the request's checks. Each limit bills one key, the first that it reads. Its other possible keys, and
    /// the limits of weak guesses, never raise a cost or charge a quota.
    pub fn plan_checks(
        &self,
        parts: &impl RequestPartLookup,
        secret: &HashSecret,
        is_quota: impl Fn(&CheckItem) -> bool,
    ) -> Result<RequestPlan<'g>, PlanError> {
        let needs_account = !parts.is_anonymous() && self.needs_account();
        let account = needs_account.then(|| self.gate.account(parts, secret)).transpose()?;
        if !parts.is_anonymous() && !parts.has_claims() && self.reads_claims() {
            return Err(PlanError::NoAccount);
        }
        let may_reset = if self.has_other_method { 0 } else { self.route.limits.len() };
        let mut plan = RequestPlan { may_reset, ..RequestPlan::default() };
        let (mut of_other_routes, mut weak) = (Vec::<(&LimitSpec, _)>::new(), Vec::new());
        let own = self.route.limits.iter().map(|limit| (None, limit));
        let others = self.guesses.iter().flat_map(|it| it.route.limits.iter().map(move |limit| (Some(it), limit)));
        for (guess, limit) in own.chain(others) {
            if self.is_shadow(limit) {
                if guess.is_none() {
                    self.add_shadow_check(limit, account.as_ref(), &mut plan, parts, secret);
                }
                continue;
            }
            let (mut checks, missing) = self.checks((guess, limit), account.as_ref(), &mut plan, parts, secret)?;
            let is_read = of_other_routes.iter().any(|(other, _)| ptr::eq(*other, limit));
            let is_billed = guess.is_none_or(|guess| !(guess.is_weak || ptr::eq(guess.route, self.route) || is_read));
            // The client's address would be billed in place of the customer.
            if let Some(part) = missing.first()
                && is_billed
                && guess.map_or(self.route, |guess| guess.route).anonymous.is_none()
                && checks.first().is_some_and(&is_quota)
            {
                return Err(PlanError::Missing(part.clone()));
            }
            if let Some(billed) = checks.first_mut().filter(|_| is_billed && stands_for_address(limit, &missing)) {
                billed.options.is_address = true;
            }
            let mut checks = checks.into_iter();
            match guess {
                None => {
                    plan.missing.extend(missing.into_iter().map(|part| (plan.checks.len(), part)));
                    plan.checks.extend(checks.next());
                    plan.limits.push(Cow::Borrowed(limit));
                }
                Some(_) if is_billed => of_other_routes.extend(checks.next().map(|check| (limit, check))),
                Some(_) => {}
            }
            for check in checks {
                match is_quota(&check) {
                    true => plan.unbilled.push(check),
                    false => weak.push((limit, check)),
                }
            }
        }
        of_other_routes.into_iter().try_for_each(|(limit, check)| plan.add_guessed_check(limit, check, 0))?;
        let fixed = plan.checks.len();
        plan.unbilled.retain(|check| !plan.checks.iter().any(|billed| billed.shares_counter_with(check)));
        weak.into_iter().try_for_each(|(limit, check)| plan.add_guessed_check(limit, check, fixed))?;
        if !self.has_other_method {
            let uncleared = plan.limits.iter_mut().skip(plan.may_reset).filter(|it| !it.options.resets.is_empty());
            uncleared
                .filter(|it| self.route.limits.contains(it))
                .for_each(|it| it.to_mut().options.make_reset_statuses_free());
        }
        Ok(RequestPlan { account, ..plan })
    }

    /// Adds the check of a shadow limit. A shadow never refuses a request, so it counts only the gate's own reading of
    /// the key, and is skipped if that can't be read.
    fn add_shadow_check(
        &self,
        limit: &'g LimitSpec,
        account: Option<&Account>,
        plan: &mut RequestPlan<'g>,
        parts: &impl RequestPartLookup,
        secret: &HashSecret,
    ) {
        let mut own = RequestPlan::default();
        let (checks, missing) = self.checks((None, limit), account, &mut own, parts, secret).unwrap_or_default();
        let Some(check) = checks.into_iter().next().filter(|_| self.has_body_for_shadows || !limit.reads_body()) else {
            plan.may_reset = plan.may_reset.saturating_sub(1);
            return plan.unread_shadows.push(limit);
        };
        plan.missing.extend(missing.into_iter().map(|part| (plan.checks.len(), part)));
        plan.checks.push(check);
        plan.limits.push(Cow::Borrowed(limit));
    }

    /// Returns a check for each key that the upstream may read for this limit, with the gate's own reading first,
    /// and the parts that the request lacks.
    fn checks(
        &self,
        (guess, limit): (Option<&GuessedRoute<'g>>, &LimitSpec),
        account: Option<&Account>,
        plan: &mut RequestPlan<'_>,
        parts: &impl RequestPartLookup,
        secret: &HashSecret,
    ) -> Result<(Vec<CheckItem>, Vec<KeyPart>), PlanError> {
        // The possible values of each placeholder.
        let (mut choices, mut missing) = (Vec::new(), Vec::new());
        for slot in limit.key.placeholders() {
            let given = match &slot.part {
                KeyPart::Account => account.map(|account| Cow::Borrowed(account.as_str())),
                part => self.part_value(guess, part, parts)?,
            };
            // If a part is missing or blank, use the client's address, so that the client gets a bucket of its own.
            let mut values =
                vec![given.clone().and_then(|value| slot.apply_filters(value, secret)).unwrap_or_else(|| {
                    missing.push(slot.part.clone());
                    slot.apply_filters(Cow::Borrowed(parts.client()), secret).unwrap_or_default()
                })];
            let readings = match &slot.part {
                KeyPart::Method => self.overrides.clone(),
                part if self.guesses_values => {
                    parts.possible_values(part).map_err(|why| PlanError::Unreadable(part.clone(), why))?
                }
                _ => Vec::new(),
            };
            extend_unique(
                &mut values,
                readings.iter().filter_map(|it| slot.apply_filters(Cow::Owned(it.clone()), secret)),
            );
            // A successful login may be for one of the other values, so it must not reset any key.
            if values.len() > 1 {
                plan.may_reset = 0;
            }
            if self.guesses_values {
                let all = given.as_deref().into_iter().chain(readings.iter().map(String::as_str));
                let cleaned = all.flat_map(|it| slot.normalized_variants(it));
                extend_unique(&mut values, cleaned.filter_map(|it| slot.apply_filters(it.into(), secret)));
            }
            choices.push(values);
        }
        let count = choices.iter().map(Vec::len).fold(1, usize::saturating_mul);
        if count > LIMITS_MAX {
            return Err(PlanError::TooManyReadings);
        }
        let anonymous = guess.map_or(self.route, |guess| guess.route).anonymous.as_ref();
        let anonymous = anonymous.filter(|_| parts.is_anonymous() && limit.reads_caller());
        let check = |mut number: usize| {
            let mut slots = choices.iter();
            let key = limit.key.render_key(secret, |_| {
                let values = slots.next().expect("one for each slot");
                let value = values[number % values.len()].as_ref();
                number /= values.len();
                Ok::<_, PlanError>(Cow::Borrowed(value))
            })?;
            let mut check =
                CheckItem::new(limit.policy.as_str(), key, limit.cost(parts, self.early_fields.as_deref())?);
            check.options.plan = match (limit.plan(parts, secret)?, anonymous.and_then(|it| it.plan.as_ref())) {
                (PlanChoice::Assigned, Some(plan)) => PlanChoice::IfKnown(plan.to_string()),
                (own, _) => own,
            };
            Ok(check)
        };
        Ok(((0..count).map(check).collect::<Result<_, PlanError>>()?, missing))
    }

    /// Fills a template. Returns `None` if the request lacks one of its parts, or has it twice.
    pub fn render_template(
        &self,
        template: &KeyTemplate,
        parts: &impl RequestPartLookup,
        secret: &HashSecret,
    ) -> Option<String> {
        let value = |slot: &KeyPlaceholder| slot.apply_filters(self.part_value(None, &slot.part, parts).ok()??, secret);
        template.render_key(secret, |slot| value(slot).ok_or(())).ok()
    }

    fn part_value<'v>(
        &'v self,
        guess: Option<&'v GuessedRoute<'g>>,
        part: &KeyPart,
        parts: &'v impl RequestPartLookup,
    ) -> Result<Option<Cow<'v, str>>, PlanError> {
        let text = match (part, guess) {
            (KeyPart::Client, _) => Some(parts.client()),
            (KeyPart::Route, _) => Some(guess.map_or(self.route, |guess| guess.route).path.as_str()),
            (KeyPart::Method, Some(guess)) => Some(guess.method.as_str()),
            (KeyPart::Path(name), _) => self.path_parameter(guess, name),
            _ => return find_part(parts, part),
        };
        Ok(text.map(Cow::Borrowed))
    }
}

pub(super) fn find_part<'p>(
    parts: &'p impl RequestPartLookup,
    part: &KeyPart,
) -> Result<Option<Cow<'p, str>>, PlanError> {
    parts.value(part).map_err(|DuplicatePart| PlanError::Twice(part.clone()))
}

fn extend_unique<'v>(values: &mut Vec<Cow<'v, str>>, more: impl Iterator<Item = Cow<'v, str>>) {
    for value in more {
        if !values.contains(&value) {
            values.push(value);
        }
    }
}
