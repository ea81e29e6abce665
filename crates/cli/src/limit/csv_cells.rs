//! Splits a row of CSV into its cells. Spaces around a cell are dropped, and those within quotes are kept.
//!
//! The `csv` crate's reader can't tell these spaces apart, and accepts a quote that is never closed. So this module
//! drives the underlying parser one cell at a time.

use csv_core::{ReadFieldResult, ReaderBuilder};

use crate::error::CliError;

/// The longest row. It is generous, because a row may have unused columns, and it stops a row whose quote is never
/// closed.
pub const ROW_BYTES_MAX: usize = 1 << 20;

/// Detects the separator from the first row. Tabs and semicolons win over commas, because such a file may have unquoted
/// commas in its fields.
pub fn detect_separator(line: &str) -> u8 {
    let is_outside_quotes =
        |separator: &u8| line.trim().split('"').step_by(2).any(|part| part.as_bytes().contains(separator));
    b"\t;".iter().copied().find(is_outside_quotes).unwrap_or(b',')
}

/// Splits the row that begins with this line, and reads more lines while a quote is open. The inner error describes a
/// malformed row.
pub fn split_row(
    line: String,
    separator: u8,
    mut next_line: impl FnMut() -> Result<Option<String>, CliError>,
) -> Result<Result<Vec<String>, &'static str>, CliError> {
    let ended = |line: String| if line.ends_with(['\r', '\n']) { line } else { line + "\n" };
    let is_padding = |it: char| it.is_whitespace() && !['\r', '\n', separator.into()].contains(&it);
    let mut parser = ReaderBuilder::new().delimiter(separator).build();
    let (mut row, mut at, mut cells) = (ended(line), 0, Vec::new());
    loop {
        at = row.len() - row[at..].trim_start_matches(is_padding).len();
        let (start, mut cell, mut part) = (at, Vec::new(), [0; 256]);
        let is_last = loop {
            if at == row.len() {
                let Some(line) = next_line()?.filter(|_| row.len() <= ROW_BYTES_MAX) else {
                    return Ok(Err("a quote is not closed"));
                };
                row += &ended(line);
            }
            let (result, read, written) = parser.read_field(&row.as_bytes()[at..], &mut part);
            at += read;
            cell.extend(&part[..written]);
            if let ReadFieldResult::Field { record_end } = result {
                break record_end;
            }
        };
        let (written, cell) = (&row[start..at - 1], String::from_utf8_lossy(&cell));
        let cell = cell.strip_suffix(&written[written.trim_end().len()..]).unwrap_or(&cell);
        if written.starts_with('"') && written.trim_end() != format!("\"{}\"", cell.replace('"', "\"\"")) {
            return Ok(Err("text follows a closing quote; within quotes, write a quote twice"));
        }
        cells.push(cell.to_owned());
        if is_last {
            return Ok(Ok(cells));
        }
    }
}
