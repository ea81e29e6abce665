//! The commands on limits, with a file for each.

mod ahead;
mod assess;
mod assign;
mod ban;
mod check;
mod copy_policies;
mod credits;
mod decide;
mod generations;
mod hold;
mod lease;
mod list_bans;
mod peek;
mod periods;
mod policy_data;
mod purchases;
mod refund;
mod reset;
mod set_date;

pub(crate) use self::assess::{ChargeOrigin, PendingCharge};
pub use self::{
    ahead::*, assign::*, ban::*, check::*, copy_policies::*, credits::*, decide::*, generations::*, hold::*, lease::*,
    list_bans::*, peek::*, periods::*, policy_data::*, purchases::*, refund::*, reset::*, set_date::*,
};
