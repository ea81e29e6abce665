//! The switches for the old rules of limits. Each says whether a shard's format is too old for one of today's rules.

use crate::{format::Format, limits::LimitsView, replay::PastCapability, rows::RowsError};

impl Format {
    /// Returns whether this format predates answering checks from the leader's memory.
    pub(crate) fn lacks_answering_ahead(self) -> bool {
        !self.supports(PastCapability::AnsweringAhead)
    }

    /// Returns whether check results in this format omit the bucket's usage and the time until its next token.
    pub(crate) fn omits_usage_in_results(self) -> bool {
        !self.supports(PastCapability::Plans)
    }

    /// Returns whether this format charges a lease's estimate to a bucket at once, instead of reserving it.
    pub(crate) fn charges_lease_estimates_upfront(self) -> bool {
        !self.supports(PastCapability::Ledger)
    }

    /// Returns whether a quota applies policy edits and plan assignments as of its next read, because their dates
    /// aren't recorded.
    pub(crate) fn has_undated_edits(self) -> bool {
        !self.supports(PastCapability::DatedQuotas)
    }

    /// Returns whether the debit for a crashed leader is charged under a bucket's current plan, and again at each
    /// change of plan.
    pub(crate) fn has_inexact_debits(self) -> bool {
        !self.supports(PastCapability::ExactDebits)
    }

    /// Returns whether the shard's date follows the wall clocks over a jump of any size.
    pub(crate) fn allows_any_date_jump(self) -> bool {
        !self.supports(PastCapability::GuardedDate)
    }

    pub(crate) fn lacks_credits(self) -> bool {
        !self.supports(PastCapability::Billing)
    }
}

impl LimitsView<'_> {
    pub(crate) fn has_undated_purchases(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.supports(PastCapability::Purchases))
    }

    /// Returns whether the format predates expiry costs, so that every expired lease costs its estimate and needs no
    /// action.
    pub(crate) fn lacks_expiry_costs(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.supports(PastCapability::FailedCalls))
    }

    /// Returns whether the format predates exact billing: periods may overlap, and a list of periods doesn't report
    /// that some are lost.
    pub(crate) fn has_inexact_billing(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.supports(PastCapability::ExactBills))
    }

    pub(crate) fn lacks_loss_records(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.supports(PastCapability::PolicyGenerations))
    }

    /// Returns whether the format predates storing the overage cap in a quota's row.
    pub(crate) fn lacks_stored_overage_caps(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.supports(PastCapability::Journals))
    }

    /// Returns whether the format ignores earlier generations of a policy's name, so that settlements, refunds and
    /// events only concern the live policy.
    pub(crate) fn ignores_earlier_generations(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.supports(PastCapability::PolicyGenerations))
    }

    /// Returns whether the older rule applies that the closer deletes the row of every open period that it visits. Only
    /// reindexing the tally restores the row, so a period that the same batch has just reindexed has no row until it is
    /// due again.
    pub(crate) fn closer_deletes_open_period_rows(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.supports(PastCapability::KeptPeriods))
    }

    pub(crate) fn lacks_ban_index(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.supports(PastCapability::ListedBans))
    }

    /// Returns whether the older rule applies that a quota's row may be deleted before the clock has passed its epochs,
    /// so that a new row may reuse them.
    pub(crate) fn reuses_epochs(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.supports(PastCapability::KeptPeriods))
    }
}
