//! Keeps a node with a slow disk or slow links from holding up the cluster.
//!
//! A majority commits without a slow follower, but every call waits for a slow leader. So each node takes a
//! [`measurement`] of its own latency, and its [`detector`] compares that with the other nodes'. The result goes into
//! the link map of [`crate::cluster::mesh`], by which a slow node decides to [`step_down`] as a leader.

mod detector;
pub(crate) mod measurement;
pub(crate) mod step_down;
