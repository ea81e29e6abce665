//! The commands with which a leader answers ahead. It puts them into its entries itself, and nobody waits for their
//! replies. They do nothing before format 3.

use serde::{Deserialize, Serialize};

use crate::limits::counter::Fill;
use crate::limits::policy::Allowance;
use crate::limits::tx::LimitsTx;
use crate::rows::RowsError;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AheadCommand {
    /// Lets the leader admit checks from memory.
    Open,
    /// Says that the leader has logged all that it admitted, and admits no more. Its successor adds no debit.
    Close,
    /// Replaces the fills of buckets by the leader's. It stands first in its entry, so the other commands are decided
    /// by what is left.
    SetFills(Vec<LeaderFill>),
}

/// A bucket as its leader has it at the stamp of the entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderFill {
    pub policy: String,
    pub key: String,
    pub fill: Fill,
    /// Holds in the leader's memory have set these tokens aside, so the commands of this entry must leave them.
    pub held: u64,
    /// The plan of a bucket that has no row yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
}

impl AheadCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<(), RowsError> {
        if tx.view().format()?.never_opens() {
            return Ok(());
        }
        let now = tx.now;
        match self {
            AheadCommand::Open => tx.change_succession(|succession| succession.open(now)),
            AheadCommand::Close => tx.change_succession(|succession| succession.close()),
            AheadCommand::SetFills(fills) => fills.iter().try_for_each(|fill| fill.apply(tx))?,
        }
        Ok(())
    }
}

impl LeaderFill {
    fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<(), RowsError> {
        // Without its policy the bucket is gone, too.
        let (of, plan) = (tx.subject(&self.policy, &self.key)?, self.plan.as_deref());
        let Some(of) = &of.filter(|of| of.counted(plan) != Allowance::Deny) else { return Ok(()) };
        let mut bucket = tx.view().bucket_under(of, plan)?;
        bucket.value.fill = self.fill.clone();
        if self.held > 0 {
            tx.state.held.insert(bucket.row.clone(), self.held);
        }
        tx.put_bucket(of, bucket);
        Ok(())
    }
}
