//! Finds out which data the keys of a policy would lose if the policy or one of its plans were deleted.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::codec::keys::{self, Kind};
use crate::limits::bounds::PLAN_SCAN_ROWS_MAX;
use crate::limits::counter::{Bucket, Quota};
use crate::limits::tx::{Assignment, read_chain};
use crate::rows::{ReadRows, RowsError, Table, decode};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyDataSummary {
    /// Whether any key has an assignment, credits, a period or a quota count.
    pub has_data: bool,
    /// The plans that keys are assigned to, or were last counted under.
    pub plans: BTreeSet<String>,
    /// Whether some keys were not scanned, so that `plans` may be incomplete.
    pub is_partial: bool,
}

impl PolicyDataSummary {
    pub(crate) fn scan(rows: &dyn ReadRows, policy: &str) -> Result<PolicyDataSummary, RowsError> {
        let mut found = PolicyDataSummary::default();
        let Some(chain) = read_chain(rows, policy)? else { return Ok(found) };
        let own = |kind| keys::generation_key(kind, policy, chain.created_revision, &[]);
        for prefix in [own(Kind::Assignment), own(Kind::Period), own(Kind::CreditsId), chain.quota_row_key(policy, "")]
        {
            found.has_data |= !rows.scan(Table::State, &prefix, None, 1)?.is_empty();
        }
        if chain.spec().plans.is_empty() {
            return Ok(found);
        }
        for prefix in [own(Kind::Assignment), chain.quota_row_key(policy, ""), keys::bucket(policy, "")] {
            let some = rows.scan(Table::State, &prefix, None, PLAN_SCAN_ROWS_MAX)?;
            found.is_partial |= some.len() == PLAN_SCAN_ROWS_MAX;
            for (row, value) in some {
                found.plans.extend(match Kind::from_key(&row) {
                    Some(Kind::Assignment) => decode::<Assignment>(&row, &value)?.plan,
                    Some(Kind::Quota) => decode::<Quota>(&row, &value)?.plan,
                    _ => decode::<Bucket>(&row, &value)?.plan().map(str::to_owned),
                });
            }
        }
        Ok(found)
    }

    /// Merges in another shard's summary. `None` stands for a shard that didn't respond, which may have any data.
    pub fn merge(mut self, other: Option<PolicyDataSummary>) -> PolicyDataSummary {
        let other = other.unwrap_or(PolicyDataSummary { has_data: true, plans: BTreeSet::new(), is_partial: true });
        self.plans.extend(other.plans);
        PolicyDataSummary {
            has_data: self.has_data || other.has_data,
            is_partial: self.is_partial || other.is_partial,
            ..self
        }
    }
}
