//! Gets a command or a query from any node to the leader of its shard.
//!
//! # Problem
//!
//! A client may call any node, leaders change at any time, and a lost reply doesn't tell whether its command ran. A
//! careless retry would apply the command twice.
//!
//! # Technique
//!
//! This is leader forwarding with at-most-once semantics. The [`router`] sends a command to the node that it believes
//! to lead, and gets one of three outcomes: applied, certainly not applied, or unknown. If it was not applied for lack
//! of a leader, the router follows the leader hint in the refusal, or retries with exponential backoff: 20, 40, 80, 160
//! and then 320 ms, until the caller's deadline.
//!
//! # Invariant
//!
//! A command whose outcome is unknown is never sent again, unless its caller says that it is idempotent. So the API can
//! return 503 for "nothing has happened", and 504 for "it may have happened".
//!
//! # Files
//!
//! [`forward`] batches the commands for other nodes. [`leader_guess`] tracks the leader of a shard that has no replica
//! here. [`leader_hint`] tells a client which node has served it. [`liveness`] is a failure detector, which tells an
//! overloaded shard from a dead one.

pub(crate) mod forward;
mod leader_guess;
pub(crate) mod leader_hint;
pub(crate) mod liveness;
pub(crate) mod router;
