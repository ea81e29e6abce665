//! Splits a row of CSV into its cells. Spaces around a cell are dropped, and those within quotes are kept.
//!
//! The `csv` crate's reader can't tell these spaces apart, and accepts a quote that is never closed. So this module
//! drives the underlying parser one cell at a time.

use csv_core::{ReadFieldResult, ReaderBuilder};

use crate::error::CliError;

/// The longest row. It is generous, because a row may have unused columns, and it stops a row whose quote is never
/// closed.
pub const ROW_BYTES_MAX: usize = 1 << 20;
/// The ASCII unit separator. The parser only supports a one-byte delimiter, so this character and the file's separator
/// are swapped while it parses.
const UNIT_SEPARATOR: char = '\u{1f}';

/// Detects the separator from the first row. Tabs and semicolons win over commas, because such a file may have unquoted
/// commas in its fields.
pub fn detect_separator(line: &str) -> char {
    let is_outside_quotes = |separator: &char| line.trim().split('"').step_by(2).any(|part| part.contains(*separator));
    ['\t', ';'].into_iter().find(is_outside_quotes).unwrap_or(',')
}

/// Splits the row that begins with this line, and reads more lines while a quote is open. The inner error describes a
/// malformed row.
pub fn split_row(
    line: String,
    separator: char,
    mut next_line: impl FnMut() -> Result<Option<String>, CliError>,
) -> Result<Result<Vec<String>, &'static str>, CliError> {
    let swapped = |text: &str| -> String {
        text.chars()
            .map(|it| {
                if it == separator {
                    UNIT_SEPARATOR
                } else if it == UNIT_SEPARATOR {
                    separator
                } else {
                    it
                }
            })
            .collect()
    };
    let ended = |line: String| swapped(&line) + if line.ends_with(['\r', '\n']) { "" } else { "\n" };
    let mut parser = ReaderBuilder::new().delimiter(UNIT_SEPARATOR as u8).build();
    let (mut row, mut at, mut cells) = (ended(line), 0, Vec::new());
    loop {
        at =
            row.len() - row[at..].trim_start_matches(|it: char| it.is_whitespace() && !matches!(it, '\r' | '\n')).len();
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
        cells.push(swapped(cell));
        if is_last {
            return Ok(Ok(cells));
        }
    }
}
