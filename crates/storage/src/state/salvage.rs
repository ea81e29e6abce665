//! Salvages the readable rows of a store that has damaged blocks.

use onceward_core::rows::Table;

use super::{FrozenState, TABLES};
use crate::keys;
use crate::{Family, RowVisitor, StorageError};

/// The search for the end of a damaged block tries keys that are up to this many bytes longer than the last readable
/// key.
const SEARCH_DEPTH: usize = 16;

/// The rows of `from..to` in one table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowRange {
    pub table: Table,
    pub from: Vec<u8>,
    pub to: Vec<u8>,
}

impl RowRange {
    /// Returns ranges that cover all rows of a shard. Their upper bound of nine `0xff` bytes is greater than any key's
    /// tag or expiry time.
    pub fn all() -> Vec<RowRange> {
        TABLES.map(|table| RowRange { table, from: Vec::new(), to: vec![u8::MAX; 9] }).to_vec()
    }
}

impl FrozenState<'_> {
    /// Visits the readable rows of `range`, and returns the subranges that can't be read.
    pub fn salvage(&self, range: &RowRange, visit: &mut RowVisitor<'_>) -> Result<Vec<RowRange>, StorageError> {
        let (family, prefix) =
            (Family::of(range.table), keys::state_generation(self.shard(), self.head.generation).from);
        let stored = |key: &[u8]| [&prefix[..], key].concat();
        let (mut from, end, mut holes) = (range.from.clone(), stored(&range.to), Vec::new());
        loop {
            let visited = self.view.visit(family, &stored(&from), &end, &mut |key, value| {
                from = [&key[prefix.len()..], &[0]].concat();
                visit(&key[prefix.len()..], value)
            });
            if !matches!(visited, Err(StorageError::Corrupt { .. })) {
                return visited.map(|()| holes);
            }
            let is_readable = |key: &[u8]| self.view.scan(family, &stored(key), &end, 1, 1).is_ok();
            let to =
                next_readable_key(&from, is_readable).filter(|key| *key < range.to).unwrap_or_else(|| range.to.clone());
            holes.push(RowRange { table: range.table, from: std::mem::replace(&mut from, to.clone()), to });
        }
    }
}

/// Returns a key greater than `from` at which reading can resume. It tries ever shorter prefixes to get past the
/// damage, and then ever longer ones to get close to its end.
fn next_readable_key(from: &[u8], is_readable: impl Fn(&[u8]) -> bool) -> Option<Vec<u8>> {
    let first_above =
        |stem: &[u8], byte: u8| (byte..u8::MAX).map(|byte| [stem, &[byte + 1]].concat()).find(|key| is_readable(key));
    let from = [from, &[0]].concat();
    let mut found = (0..from.len()).rev().find_map(|at| first_above(&from[..at], from[at]))?;
    let just_below = |key: &[u8]| [&key[..key.len() - 1], &[key[key.len() - 1] - 1]].concat();
    let mut stem = just_below(&found);
    while stem > from && stem.len() < from.len() + SEARCH_DEPTH {
        match first_above(&stem, 0) {
            Some(closer) => (stem, found) = (just_below(&closer), closer),
            None => stem.push(u8::MAX),
        }
    }
    Some(found)
}
