//! How a node becomes and stays a member of its cluster.
//!
//! [`identity`] belongs to the data directory. [`founding`] makes a cluster, and [`replacing`] brings back a node that
//! lost its disk. The [`local_node`] stands by until it is [`serving`], and stores its [`known_layout`]. [`starts`]
//! notices an old copy of a data directory. [`formats`] raises the format of the cluster, and [`format1`] converts a
//! directory of the first release. [`restoring`] makes a new cluster from a backup, or from the [`remains`] of an old
//! one.

pub(crate) mod format1;
pub(crate) mod formats;
pub(crate) mod founding;
pub(crate) mod identity;
pub(crate) mod known_layout;
pub(crate) mod local_node;
pub(crate) mod observations;
pub(crate) mod patchwork;
pub(crate) mod remains;
pub(crate) mod replacing;
pub(crate) mod restoring;
pub(crate) mod serving;
pub(crate) mod starts;
