//! What a result says besides its tokens, from format 3 on.

use serde::{Deserialize, Serialize};

use super::Period;

/// A rate without a plan, a reservation or a debt has none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub metered: Metered,
    /// `None` stands for the default.
    pub plan: Option<String>,
    /// What is spent and still counts, including the debt. For slots, it is the number in use.
    pub used: u64,
    /// The estimates of leases that are neither settled nor expired.
    pub reserved: u64,
    /// What has to be paid off before the next admission.
    pub debt: u64,
    /// The cost is denied, and would fit if the reservations came back.
    pub is_denied_by_reservations: bool,
    /// This is the first refusal of a period, and the shard has to be told of it by a [`super::NoteRefusal`] if it has only been peeked at.
    pub owes_notice: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Metered {
    #[default]
    Rate,
    Quota(Period),
    Slots,
}
