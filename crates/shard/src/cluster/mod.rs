//! Manages the cluster: which nodes belong to it, where the replicas are, and how it copes with bad disks and links.
//!
//! - [`membership`] creates a cluster, and admits and replaces nodes. [`admission_rules`] has the rules for that, and
//!   [`common_settings`] compares the nodes' settings.
//! - [`healing`] replaces an empty or damaged node without an operator. It builds on `membership`, which doesn't depend
//!   on it.
//! - [`layout`] lets nodes join and leave, and moves replicas.
//! - [`mesh`] probes the links between nodes, and routes calls around bad ones.
//! - [`slowness`] measures the [`speeds`] of disks and links, and hands leaderships to faster nodes.
//! - [`startup`] starts the background tasks of all these modules once the node is a member.

pub(crate) mod admission_rules;
pub(crate) mod common_settings;
pub(crate) mod healing;
pub(crate) mod layout;
pub(crate) mod membership;
pub(crate) mod mesh;
pub(crate) mod slowness;
pub(crate) mod speeds;
pub(crate) mod startup;
