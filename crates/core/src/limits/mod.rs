//! Limits: policies, the buckets, quotas and slots of their keys, and the commands on them.
//!
//! Each submodule depends only on those before it in this list: `policy`, `items` and `results`, `counter`, `tx`,
//! `commands`, `leader`.
//!
//! All arithmetic is exact, in integer units of one token divided by the window's length. So the guarantee "at most
//! burst + rate·d in every interval d" holds to the last token.

pub mod bounds;
mod commands;
mod counter;
mod items;
mod leader;
mod notice;
mod policy;
mod results;
mod tx;

pub(crate) use self::notice::{LimitEvent, LimitNotice};
pub use self::{commands::*, counter::*, items::*, leader::*, policy::*, results::*, tx::*};
