//! Limits: policies, the buckets, quotas and slots of their keys, and the commands on them.
//!
//! Each part uses only those before it: `policy`, `items` and `results`, `counter`, `tx`, `commands`, `leader`.
//!
//! All arithmetic is exact (integers in units of 1/window token), so that the law "at most burst + rate·d in every
//! interval d" holds to the token.

pub mod bounds;
mod commands;
mod counter;
mod format3;
mod items;
mod leader;
mod notice;
mod policy;
mod results;
mod tx;

pub(crate) use self::notice::{LimitEvent, LimitNotice};
pub use self::{commands::*, counter::*, items::*, leader::*, policy::*, results::*, tx::*};
