//! A stack of copy-on-write overlays, which holds a shard's changed rows that may not be on disk yet and shares them
//! with readers.
//!
//! Taking a view only increments one reference count per layer. A layer never changes while a view holds it. Newer rows
//! then go into a new layer on top of it.

use std::sync::Arc;

use bytes::Bytes;
use onceward_core::rows::Table;

use super::overlay::Overlay;

/// A stack of overlays, from oldest to newest. A new layer absorbs those below it that are not much larger, so there
/// are at most about a dozen.
#[derive(Clone, Default)]
pub(super) struct OverlayStack {
    layers: Vec<Arc<Overlay>>,
    /// The number of layers, counted from the oldest, that are being flushed.
    flushing: usize,
}

impl OverlayStack {
    /// Looks up a row. Returns `None` if no layer has changed it, `Some(None)` if it is deleted, and otherwise its
    /// value.
    pub(super) fn get(&self, table: Table, key: &[u8]) -> Option<Option<&Bytes>> {
        self.newest_first().find_map(|layer| layer.get(table, key))
    }

    pub(super) fn newest_first(&self) -> impl Iterator<Item = &Overlay> {
        self.layers.iter().rev().map(Arc::as_ref)
    }

    /// Adds newer rows on top of all others.
    pub(super) fn add(&mut self, mut newer: Overlay) {
        while let Some(newest) = self.layers[self.flushing..].last_mut() {
            if let Some(newest) = Arc::get_mut(newest) {
                return newest.merge_newer(newer);
            }
            if newest.rows_changed() > 2 * newer.rows_changed() {
                break;
            }
            newer.merge_older(newest);
            self.layers.pop();
        }
        if newer.rows_changed() > 0 {
            self.layers.push(Arc::new(newer));
        }
    }

    /// Marks all current layers as being flushed.
    pub(super) fn begin_flush(&mut self) {
        self.flushing = self.layers.len();
    }

    /// Removes and returns the layers that have been flushed.
    pub(super) fn end_flush(&mut self) -> Vec<Arc<Overlay>> {
        self.layers.drain(..std::mem::take(&mut self.flushing)).collect()
    }

    /// Counts the changed rows that are not being flushed. A row that is in several layers counts once for each.
    pub(super) fn rows_changed(&self) -> usize {
        self.layers[self.flushing..].iter().map(|layer| layer.rows_changed()).sum()
    }

    /// Returns the bytes of the keys and values that are not being flushed.
    pub(super) fn bytes(&self) -> usize {
        self.layers[self.flushing..].iter().map(|layer| layer.bytes()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layer_count_stays_small_with_many_views_and_reads_find_the_newest_row() {
        let mut layers = OverlayStack::default();
        let mut views = Vec::new();
        let key = |number: u32| Bytes::copy_from_slice(&(number % 700).to_be_bytes());
        for number in 0..4_000_u32 {
            let mut newer = Overlay::default();
            newer.set(Table::State, key(number), Some(Bytes::copy_from_slice(&number.to_be_bytes())));
            layers.add(newer);
            views.push((number, layers.clone()));
            assert!(layers.layers.len() <= 12, "{} layers after {number} rows", layers.layers.len());
        }
        for (number, view) in views {
            let found = view.get(Table::State, &key(number)).flatten().map(|value| value.to_vec());
            assert_eq!(found, Some(number.to_be_bytes().to_vec()));
            assert_eq!(view.get(Table::State, &key(number + 1)).is_some(), number >= 699, "a view stays as it was");
        }
    }

    #[test]
    fn changes_merge_into_one_layer_if_no_view_holds_them() {
        let mut layers = OverlayStack::default();
        for number in 0..100_u8 {
            let mut newer = Overlay::default();
            newer.set(Table::State, Bytes::copy_from_slice(&[number]), None);
            layers.add(newer);
        }
        assert_eq!((layers.layers.len(), layers.rows_changed(), layers.bytes()), (1, 100, 100));
    }
}
