//! Reads and writes the system shard's [`Layout`] row.

use crate::{
    codec::{self, keys},
    layout::Layout,
    rows::{ReadRows, Rows, RowsError, Table, read},
    system::{NodeRecord, ReplaceState, nodes},
};

/// Stores the layout if it is the next revision, and returns whether it did. Nodes that have joined are added to the
/// node registry. Nodes that have left stay in the registry, so that their data directories are refused, and a reused
/// node id gets a later generation.
pub(super) fn put_if_next_revision(rows: &mut dyn Rows, next: &Layout) -> Result<bool, RowsError> {
    if next.revision != read_layout(rows)?.map_or(0, |stored| stored.revision) + 1 {
        return Ok(false);
    }
    rows.put(Table::State, keys::LAYOUT.clone(), codec::encode(next));
    for (id, node) in &next.nodes {
        let known = read::<NodeRecord>(rows, &keys::node(*id))?;
        if known.is_none_or(|known| known.entry.generation < node.entry.generation) {
            nodes::store_record(rows, NodeRecord::new(node.entry.clone(), ReplaceState::No));
        }
    }
    Ok(true)
}

/// Reads the stored layout. Returns `None` if the layout has not changed since the cluster was bootstrapped.
pub(crate) fn read_layout(rows: &(impl ReadRows + ?Sized)) -> Result<Option<Layout>, RowsError> {
    read(rows, &keys::LAYOUT)
}
