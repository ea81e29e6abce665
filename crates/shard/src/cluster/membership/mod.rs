//! Decides which data directories are members of the cluster, and replaces a node that has lost its disk.
//!
//! # Problem
//!
//! Raft assumes that a member never forgets its votes or the log entries that it has acknowledged. A node that returns
//! with an empty disk has forgotten both. Under its old name, it could vote twice in one term, or help elect a leader
//! that lacks a committed entry.
//!
//! # Technique
//!
//! The empty node joins as a different Raft member, by an ordinary membership change with joint consensus. Each data
//! directory gets a random id when it is created, its *incarnation*. Each node has a counter of its replacements, its
//! *generation*, which is part of its Raft member id. Both are stored in the *registry*, a table in the system shard,
//! and are sent in every handshake between nodes.
//!
//! 1. The node starts with an empty directory, and waits. The members reject its unknown incarnation.
//! 2. An operator runs `onceward replace`, or self-healing does the equivalent. This is refused unless every shard in
//!    which the node votes has a live majority without it, and also if the node still runs with the only intact
//!    replica. The registry marks the node as `Awaited`, and the members accept its connections. Until the next step,
//!    the replacement can be cancelled.
//! 3. The leader of the system shard records the new incarnation under the next generation, and marks the node as
//!    `Filling`. Any member then *adopts* the node by sending it the cluster's configuration, and it opens empty
//!    replicas.
//! 4. The leader of each affected shard adds the new generation as a learner, which receives the data but doesn't vote.
//!    When it is at most 64 entries behind, one membership change swaps it for the old generation.
//! 5. Once all shards have swapped, the registry clears the mark.
//!
//! Every step is idempotent and starts from replicated state, so a new leader resumes it.
//!
//! # Invariants
//!
//! - A Raft member id belongs to one data directory only. The new generation never votes in the old one's name, so to
//!   Raft, the old member is merely down until it is removed.
//! - The swap needs a majority of both the old and the new voters. Any majority of the old voters includes one that has
//!   every committed entry, so none is lost.
//! - Once a new incarnation is recorded, members reject the old directory, even if its disk turns up again.
//! - An empty directory never creates a cluster or a shard by itself.
//! - A new generation isn't ready until it has replaced the old one as a voter in all its shards.
//!
//! # Example
//!
//! Write a member as node/generation. A shard has the voters 1/0, 2/0 and 3/0, and only 1/0 and 3/0 have the committed
//! entry 900. Node 3 loses its disk. If it came back as 3/0, its vote could elect 2/0, and entry 900 would be lost.
//! Instead, it is rejected, and 2/0 can't win, because 1/0 has the longer log. After `onceward replace 3`, the learner
//! 3/1 copies the shard from the leader 1/0, and the voters become 1/0, 2/0 and 3/1.
//!
//! # Files
//!
//! - [`identity`] stores a directory's incarnation, and [`replacement`] runs the steps above. Once the cluster has a
//!   stored layout, `layout` does step 4. [`peer_evidence`] serves self-healing.
//! - [`bootstrap`] creates a cluster. The [`local_node`] waits until it is [`serving`], and stores its
//!   [`known_layout`].
//! - [`start_history`] detects a stale copy of a directory, which has the right incarnation but has forgotten writes.
//! - [`format_upgrade`] upgrades the cluster's format when an operator asks. [`floor`] upgrades one that is too old to
//!   serve, and [`format1`] converts a directory of the first release.
//! - [`restoration`] builds a new cluster from a backup, or from [`survivors`], whose damaged replicas [`salvage`]
//!   combines.

pub(crate) mod bootstrap;
pub(crate) mod floor;
pub(crate) mod format1;
pub(crate) mod format_upgrade;
pub(crate) mod identity;
pub(crate) mod known_layout;
pub(crate) mod local_node;
pub(crate) mod peer_evidence;
pub(crate) mod replacement;
pub(crate) mod restoration;
pub(crate) mod salvage;
pub(crate) mod serving;
pub(crate) mod start_history;
pub(crate) mod survivors;
