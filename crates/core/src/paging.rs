//! Limits the work for one page of a list.

use std::cell::Cell;

use bytes::Bytes;

use crate::rows::{ReadRows, Row, RowsError, Table};

/// The maximum number of rows that one page may read, which is a few milliseconds of work. If a filter matches few
/// rows, pages are short rather than slow.
pub const PAGE_READS_MAX: usize = 2_000;
/// The maximum total size of the rows that one page may read.
pub const PAGE_READ_BYTES_MAX: usize = 4 << 20;

/// Counts the rows and bytes that are read, so that a page ends after enough work.
pub(crate) struct CountingReader<'r> {
    rows: &'r dyn ReadRows,
    reads: Cell<usize>,
    bytes: Cell<usize>,
}

impl<'r> CountingReader<'r> {
    pub(crate) fn new(rows: &'r dyn ReadRows) -> CountingReader<'r> {
        CountingReader { rows, reads: Cell::new(0), bytes: Cell::new(0) }
    }

    /// Returns whether the page has used up its read budget. Check this after a batch of rows, so that each page makes
    /// progress.
    pub(crate) fn is_budget_exhausted(&self) -> bool {
        self.reads.get() >= PAGE_READS_MAX || self.bytes.get() >= PAGE_READ_BYTES_MAX
    }

    fn count_rows(&self, rows: &[Row]) {
        self.reads.set(self.reads.get() + rows.len());
        self.bytes.set(self.bytes.get() + rows.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>());
    }
}

impl ReadRows for CountingReader<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, RowsError> {
        let value = self.rows.get(table, key)?;
        self.reads.set(self.reads.get() + 1);
        self.bytes.set(self.bytes.get() + value.as_ref().map_or(0, Bytes::len));
        Ok(value)
    }

    fn scan(&self, table: Table, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<Row>, RowsError> {
        self.rows.scan(table, prefix, after, limit).inspect(|rows| self.count_rows(rows))
    }

    fn scan_back(
        &self,
        table: Table,
        prefix: &[u8],
        before: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, RowsError> {
        self.rows.scan_back(table, prefix, before, limit).inspect(|rows| self.count_rows(rows))
    }
}
