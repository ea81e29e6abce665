//! Builds the keys of every column family. Other code calls these functions and never assembles a key itself.
//!
//! Every key begins with the shard id, so that a shard's rows are adjacent. All numbers are big-endian, so that keys
//! sort in numeric order.

use onceward_core::cluster::{DATA_SHARDS_MAX, ShardId};

/// The key of a log entry consists of the shard (u16) and the index (u64).
pub type LogKey = [u8; 10];
/// The key of a metadata row consists of the shard (u16), or [`NODE`], and the row's kind (u8).
pub type MetaKey = [u8; 3];
/// The key of a state row starts with the shard (u16) and the generation (u32).
pub type StatePrefix = [u8; 6];

/// Takes the place of the shard id in the [`MetaKey`] of a row that belongs to the whole node.
const NODE: ShardId = ShardId(u16::MAX);

const _: () = assert!(DATA_SHARDS_MAX < NODE.0, "no shard may have the node's own prefix, or be the last of all");
const _: () = assert!(size_of::<LogKey>() == size_of::<u16>() + size_of::<u64>());
const _: () = assert!(size_of::<MetaKey>() == size_of::<u16>() + size_of::<u8>());
const _: () = assert!(size_of::<StatePrefix>() == size_of::<u16>() + size_of::<u32>());

/// A range of keys that includes `from` and excludes `to`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyRange<const N: usize> {
    pub from: [u8; N],
    pub to: [u8; N],
}

/// The kinds of metadata rows. The numbers are part of the disk format, so never reuse one.
#[repr(u8)]
enum MetaKind {
    Vote = 1,
    Committed = 2,
    Purged = 3,
    ClockPair = 4,
    StateHead = 5,
    Replica = 6,
    Uptime = 7,
    Identity = 16,
    Manifest = 17,
    Starts = 18,
    Layout = 19,
    Probe = 20,
}

/// Returns the key of the entry at `index` in a shard's log.
pub const fn log_entry(shard: ShardId, index: u64) -> LogKey {
    let [s0, s1] = shard.0.to_be_bytes();
    let [i0, i1, i2, i3, i4, i5, i6, i7] = index.to_be_bytes();
    [s0, s1, i0, i1, i2, i3, i4, i5, i6, i7]
}

/// Returns the index in a log entry's key, or `None` if `key` is not such a key.
pub fn log_index(key: &[u8]) -> Option<u64> {
    let key: &LogKey = key.try_into().ok()?;
    Some(u64::from_be_bytes(key[2..].try_into().expect("a log key without its shard has eight bytes")))
}

/// Returns the key range of a shard's whole log.
pub const fn log_range(shard: ShardId) -> KeyRange<10> {
    KeyRange { from: log_entry(shard, 0), to: log_entry(next_shard(shard), 0) }
}

/// Returns the key range of a shard's entries from `index` on.
pub const fn log_from(shard: ShardId, index: u64) -> KeyRange<10> {
    KeyRange { from: log_entry(shard, index), to: log_range(shard).to }
}

/// Returns the key range of a shard's entries up to and including `index`.
pub const fn log_through(shard: ShardId, index: u64) -> KeyRange<10> {
    KeyRange { from: log_entry(shard, 0), to: log_key_after(shard, index) }
}

/// Returns the key range of a shard's entries from `first` up to and including `last`.
pub const fn log_between(shard: ShardId, first: u64, last: u64) -> KeyRange<10> {
    KeyRange { from: log_entry(shard, first), to: log_key_after(shard, last) }
}

/// Returns the key of the last vote that this node cast in the shard's group.
pub const fn vote(shard: ShardId) -> MetaKey {
    meta(shard, MetaKind::Vote)
}

/// Returns the key of the last log id that is known to be committed.
pub const fn committed(shard: ShardId) -> MetaKey {
    meta(shard, MetaKind::Committed)
}

/// Returns the key of the last log id that was purged.
pub const fn purged(shard: ShardId) -> MetaKey {
    meta(shard, MetaKind::Purged)
}

/// Returns the key of the clock pair, a periodic record of the shard time and this node's wall-clock time at one
/// instant.
pub const fn clock_pair(shard: ShardId) -> MetaKey {
    meta(shard, MetaKind::ClockPair)
}

/// Returns the key of the machine's uptime at the instant of a clock pair.
pub const fn uptime(shard: ShardId) -> MetaKey {
    meta(shard, MetaKind::Uptime)
}

/// Returns the key of the row that names the shard's current generation of rows and its applied position. See
/// [`crate::ShardState`].
pub(crate) const fn state_head(shard: ShardId) -> MetaKey {
    meta(shard, MetaKind::StateHead)
}

/// Returns the key of the row that identifies this node's replica of the shard. Without that row, the node has the
/// replica that it got when the cluster was bootstrapped.
pub const fn replica(shard: ShardId) -> MetaKey {
    meta(shard, MetaKind::Replica)
}

/// Returns the key of the newest cluster layout that this node has seen.
pub const fn layout() -> MetaKey {
    meta(NODE, MetaKind::Layout)
}

/// Returns the key of the row that says which node this data directory belongs to.
pub const fn identity() -> MetaKey {
    meta(NODE, MetaKind::Identity)
}

/// Returns the key of the manifest with which the cluster was bootstrapped.
pub const fn manifest() -> MetaKey {
    meta(NODE, MetaKind::Manifest)
}

/// Returns the key of the row that lists this node's process starts, and the latest start that it has seen of each
/// other node.
pub const fn process_starts() -> MetaKey {
    meta(NODE, MetaKind::Starts)
}

/// Returns a key that no row has. A disk probe deletes it, so that its sync has something to write.
pub const fn disk_probe() -> MetaKey {
    meta(NODE, MetaKind::Probe)
}

/// Returns the prefix of all keys in one generation of a shard's state.
pub(crate) const fn state_prefix(shard: ShardId, generation: u32) -> StatePrefix {
    let [s0, s1] = shard.0.to_be_bytes();
    let [g0, g1, g2, g3] = generation.to_be_bytes();
    [s0, s1, g0, g1, g2, g3]
}

/// Returns the key range of all rows of `generation`.
pub(crate) const fn state_generation(shard: ShardId, generation: u32) -> KeyRange<6> {
    let from = state_prefix(shard, generation);
    match generation.checked_add(1) {
        Some(following) => KeyRange { from, to: state_prefix(shard, following) },
        None => KeyRange { from, to: state_prefix(next_shard(shard), 0) },
    }
}

/// Returns the key range of all generations before `generation`.
pub(crate) const fn state_before(shard: ShardId, generation: u32) -> KeyRange<6> {
    KeyRange { from: state_prefix(shard, 0), to: state_prefix(shard, generation) }
}

/// Returns the key range of all generations after `generation`.
pub(crate) const fn state_after(shard: ShardId, generation: u32) -> KeyRange<6> {
    KeyRange { from: state_generation(shard, generation).to, to: state_prefix(next_shard(shard), 0) }
}

/// Returns the least key that is greater than every key with this prefix, or `None` if there is no such key.
pub(crate) fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

const fn meta(shard: ShardId, kind: MetaKind) -> MetaKey {
    let [s0, s1] = shard.0.to_be_bytes();
    [s0, s1, kind as u8]
}

const fn log_key_after(shard: ShardId, index: u64) -> LogKey {
    match index.checked_add(1) {
        Some(following) => log_entry(shard, following),
        None => log_entry(next_shard(shard), 0),
    }
}

const fn next_shard(shard: ShardId) -> ShardId {
    ShardId(shard.0 + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_encoding_matches_the_golden_bytes() {
        let shard = ShardId(0x0102);
        assert_eq!(log_entry(shard, 0x0a0b_0c0d_0e0f_1011), [1, 2, 0x0a, 0x0b, 0x0c, 0x0d, 0x0e, 0x0f, 0x10, 0x11]);
        assert_eq!(vote(shard), [1, 2, 1]);
        assert_eq!(committed(shard), [1, 2, 2]);
        assert_eq!(purged(shard), [1, 2, 3]);
        assert_eq!(clock_pair(shard), [1, 2, 4]);
        assert_eq!(state_head(shard), [1, 2, 5]);
        assert_eq!(replica(shard), [1, 2, 6]);
        assert_eq!(uptime(shard), [1, 2, 7]);
        assert_eq!(layout(), [255, 255, 19]);
        assert_eq!(identity(), [255, 255, 16]);
        assert_eq!(manifest(), [255, 255, 17]);
        assert_eq!(process_starts(), [255, 255, 18]);
        assert_eq!(state_prefix(shard, 0x0304_0506), [1, 2, 3, 4, 5, 6]);
    }

    #[test]
    fn key_ranges_are_adjacent_even_at_the_maximum_index_or_generation() {
        let (shard, neighbour) = (ShardId(7), ShardId(8));
        assert_eq!(log_through(shard, 9).to, log_entry(shard, 10));
        assert_eq!(log_through(shard, u64::MAX), log_range(shard));
        assert_eq!(log_between(shard, 3, 9), KeyRange { from: log_entry(shard, 3), to: log_entry(shard, 10) });
        assert_eq!(log_from(shard, 9).to, log_entry(neighbour, 0));
        assert_eq!(state_generation(shard, u32::MAX).to, state_prefix(neighbour, 0));
        assert_eq!(state_before(shard, 4).to, state_generation(shard, 4).from);
        assert_eq!(state_after(shard, 4).from, state_generation(shard, 5).from);
        assert_eq!(log_index(&log_entry(shard, 77)), Some(77));
        assert_eq!(log_index(&vote(shard)), None);
    }

    #[test]
    fn prefix_end_is_greater_than_every_key_with_the_prefix() {
        assert_eq!(prefix_end(b"ab").as_deref(), Some(&b"ac"[..]));
        assert_eq!(prefix_end(&[1, 255, 255]).as_deref(), Some(&[2][..]));
        assert_eq!(prefix_end(&[255]), None);
        assert_eq!(prefix_end(b""), None);
    }
}
