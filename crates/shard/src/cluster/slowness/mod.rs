//! Keeps a node with a slow disk or slow links from holding up the cluster.
//!
//! A majority commits without a slow follower, but every call waits for a slow leader. So each node is [`measuring`]
//! itself, and comes to a [`verdict`] by comparing with the others. That goes into the map of [`crate::cluster::mesh`], by
//! which it gives up its [`leaderships`].

pub(crate) mod leaderships;
pub(crate) mod measuring;
mod verdict;
