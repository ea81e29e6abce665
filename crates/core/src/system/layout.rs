//! The row of the [`Layout`].

use crate::{
    codec::{self, keys},
    layout::Layout,
    rows::{ReadRows, Rows, RowsError, Table, read},
    system::{NodeRecord, ReplaceState, nodes},
};

/// Stores the layout if it is the next revision, and returns whether it did. The registry gains the nodes that have
/// joined. It keeps those that have left, so that their directories are refused, and their numbers come back with a
/// later generation.
pub(super) fn put(rows: &mut dyn Rows, next: &Layout) -> Result<bool, RowsError> {
    if next.revision != layout(rows)?.map_or(0, |stored| stored.revision) + 1 {
        return Ok(false);
    }
    rows.put(Table::State, keys::LAYOUT.clone(), codec::encode(next));
    for (id, node) in &next.nodes {
        let known = read::<NodeRecord>(rows, &keys::node(*id))?;
        if known.is_none_or(|known| known.entry.generation < node.entry.generation) {
            nodes::record(rows, NodeRecord::new(node.entry.clone(), ReplaceState::No));
        }
    }
    Ok(true)
}

/// Returns `None` if the cluster is still as it was founded.
pub(crate) fn layout(rows: &(impl ReadRows + ?Sized)) -> Result<Option<Layout>, RowsError> {
    read(rows, &keys::LAYOUT)
}
