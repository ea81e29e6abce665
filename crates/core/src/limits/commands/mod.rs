//! The commands on limits, with a file for each.

mod ahead;
mod assess;
mod assign;
mod check;
mod copy_policies;
mod decide;
mod format2;
mod format3;
mod hold;
mod lease;
mod peek;
mod refund;
mod reset;
mod set_date;

pub use self::{
    ahead::*, assign::*, check::*, copy_policies::*, decide::*, format2::*, format3::*, hold::*, lease::*, peek::*,
    refund::*, reset::*, set_date::*,
};
