//! The names of a backup and of its files. An id like `20270131T020000Z-1f0c9a7e-5b2d41` consists of the time at which
//! the backup began, a prefix of the cluster id, and a random part.

use onceward_core::{
    cluster::ShardId,
    time::{UNIX_EPOCH_UTC, utc_from_unix_ms},
};

pub(crate) const MANIFEST: &str = "manifest.json";
const CLUSTER_DIGITS: usize = 8;

pub(crate) fn shard_file(shard: ShardId) -> String {
    format!("shard-{:02}.rows", shard.0)
}

/// Returns whether this is the name of a file that a backup writes.
pub(crate) fn is_backup_file(name: &str) -> bool {
    name.starts_with(MANIFEST) || (name.starts_with("shard-") && name.contains(".rows"))
}

pub(crate) fn new_id(began_ms: u64, cluster_id: &str, random: u32) -> String {
    format!("{}-{cluster_id:.CLUSTER_DIGITS$}-{:06x}", compact_time(began_ms), random >> 8)
}

/// Splits a backup id into its time and its prefix of the cluster id. Returns `None` if `id` is not a backup id.
pub(crate) fn parse_id(id: &str) -> Option<(&str, &str)> {
    let [time, cluster, random] = id.split('-').collect::<Vec<_>>()[..] else { return None };
    let is_hex = |text: &str, digits| text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_time = time.replace(|letter: char| letter.is_ascii_digit(), "0") == "00000000T000000Z";
    (is_time && is_hex(cluster, CLUSTER_DIGITS) && is_hex(random, 6)).then_some((time, cluster))
}

/// Formats a time like `20270131T020000Z`. Such strings sort chronologically.
pub(crate) fn compact_time(wall_ms: u64) -> String {
    rfc3339_time(wall_ms).replace(['-', ':'], "")
}

/// Formats a time as RFC 3339, in whole seconds.
pub(crate) fn rfc3339_time(wall_ms: u64) -> String {
    format!("{:.0}Z", utc_from_unix_ms(wall_ms).unwrap_or(UNIX_EPOCH_UTC))
}
