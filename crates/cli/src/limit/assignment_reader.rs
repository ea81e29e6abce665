//! Reads assignments from CSV or JSON lines, as people and their spreadsheets write them. The first non-blank line
//! determines the format.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{
    assign::{Assignment, FieldUpdate},
    csv_cells::{self, ROW_BYTES_MAX},
    spreadsheet,
};
use crate::{error::CliError, input::LineReader, output::print_notice};

/// A file without a header has its columns in this order.
const COLUMNS: [&str; 3] = ["key", "plan", "anchor"];
/// Other header names that are accepted for the key column, optionally followed by `id`.
const KEY_NAMES: [&str; 5] = ["customer", "account", "tenant", "user", ""];
/// The most unknown columns to warn about.
const WARNINGS_MAX: usize = 10;

pub struct AssignmentReader {
    pub lines: LineReader,
    is_json: Option<bool>,
    separator: u8,
    /// Whether the file names its separator. Otherwise the header or the first row shows it.
    has_named_separator: bool,
    /// The line number of the first row with a single cell, until a header shows that it was a title.
    title: Option<u64>,
    columns: Option<ColumnLayout>,
    /// The line number of the first row, if the file is CSV without a header.
    first_row: Option<u64>,
    /// The unknown columns or fields that have been warned about.
    ignored: BTreeSet<String>,
}

struct ColumnLayout {
    /// The index in the file of each of the [`COLUMNS`].
    indexes: [Option<usize>; 3],
    count: usize,
}

impl AssignmentReader {
    pub fn new(lines: LineReader) -> AssignmentReader {
        AssignmentReader {
            lines,
            is_json: None,
            separator: b',',
            has_named_separator: false,
            title: None,
            columns: None,
            first_row: None,
            ignored: BTreeSet::new(),
        }
    }

    /// Starts over with a new reader of the same text, without repeating its warnings.
    pub fn restart(&mut self, lines: LineReader) {
        *self = AssignmentReader { ignored: std::mem::take(&mut self.ignored), ..AssignmentReader::new(lines) };
    }

    /// Returns the next assignment, with the number of the line in which it begins.
    pub fn next(&mut self) -> Result<Option<(u64, Assignment)>, CliError> {
        while let Some(line) = self.lines.next_line(ROW_BYTES_MAX)? {
            let (number, text) = (self.lines.number, line.trim());
            if text.is_empty() {
                continue;
            }
            let is_json = *self.is_json.get_or_insert_with(|| text.starts_with(['{', '[']));
            let read = match is_json {
                true => self.parse_json_line(text).map(Some),
                false => self.read_row_cells(line).map(|cells| self.parse_cells(cells))?,
            };
            if self.columns.is_some() {
                self.require_header_below_title()?;
            }
            match read.map_err(|why| self.lines.error_at_line(number, why))? {
                Some(Assignment { plan: FieldUpdate::Keep, anchor: FieldUpdate::Keep, key }) => {
                    let (start, remove) =
                        (key.chars().take(40).collect::<String>(), if is_json { "null" } else { "-" });
                    let why = format!("{start:?} has neither a plan nor an anchor; to remove a plan, write {remove}");
                    return Err(self.lines.error_at_line(number, why));
                }
                Some(assignment) => return Ok(Some((number, assignment))),
                None => {}
            }
        }
        self.require_header_below_title()?;
        if self.is_json.is_none() { Err(self.lines.empty_input_error()) } else { Ok(None) }
    }

    /// Without a header, a row with a single cell may be a key that has lost its plan.
    fn require_header_below_title(&self) -> Result<(), CliError> {
        let why = "this is neither a row like ann,pro, nor a title above a header that names the columns";
        self.title.map_or(Ok(()), |line| Err(self.lines.error_at_line(line, why)))
    }

    /// Builds the error for a bad assignment. For the first row of a file without a known header, it adds that the row
    /// may be an unrecognized header.
    pub fn error_at_line(&self, line: u64, why: String) -> CliError {
        let failure = self.lines.error_at_line(line, why);
        match self.first_row == Some(line) {
            true => failure.with_advice("If this line is a header, name its columns key, plan and anchor."),
            false => failure,
        }
    }

    fn warn_of_ignored_field(&mut self, name: &str) {
        if self.ignored.len() < WARNINGS_MAX && self.ignored.insert(name.to_owned()) {
            print_notice(&format!("warning: {name:?} is ignored, because only key, plan and anchor are read"));
        }
    }

    fn parse_json_line(&mut self, line: &str) -> Result<Assignment, String> {
        const FORM: &str = r#"each line must be one object, like {"key": "ann", "plan": "pro"}"#;
        if line.starts_with('[') {
            return Err(format!("this is a list, but {FORM}; jq -c '.[]' converts it"));
        }
        let mut fields: serde_json::Map<String, Value> =
            serde_json::from_str(line).map_err(|error| format!("column {} is not valid: {FORM}", error.column()))?;
        let key = match fields.remove("key") {
            Some(Value::String(key)) => key,
            Some(Value::Number(id)) if id.is_u64() => id.to_string(),
            _ => return Err(format!("the key is missing, or no string: {FORM}")),
        };
        let mut change = |name: &str| match fields.remove(name) {
            None => Ok(FieldUpdate::Keep),
            Some(Value::Null) => Ok(FieldUpdate::Remove),
            Some(Value::String(text)) => Ok(FieldUpdate::Set(text)),
            Some(_) => Err(format!("the {name} must be a string, or null to remove it")),
        };
        let assignment = Assignment { key, plan: change("plan")?, anchor: change("anchor")? };
        fields.keys().for_each(|name| self.warn_of_ignored_field(name));
        Ok(assignment)
    }

    /// Splits the row that begins with this line. It reads more lines while a quote is open.
    fn read_row_cells(&mut self, line: String) -> Result<Vec<String>, CliError> {
        // Excel names the separator in a first line like `sep=;`.
        if self.columns.is_none() && !self.has_named_separator {
            if let [b's', b'e', b'p', b'=', named @ ..=127, ..] = *line.as_bytes() {
                (self.separator, self.has_named_separator) = (named, true);
                return Ok(Vec::new());
            }
            self.separator = csv_cells::detect_separator(&line);
        }
        let (number, lines) = (self.lines.number, &mut self.lines);
        csv_cells::split_row(line, self.separator, || lines.next_line(ROW_BYTES_MAX))?
            .map_err(|why| self.lines.error_at_line(number, why))
    }

    /// Converts a row's cells to an assignment. Returns `None` for a title, the header and an empty row.
    fn parse_cells(&mut self, mut cells: Vec<String>) -> Result<Option<Assignment>, String> {
        let Some(last) = cells.iter().rposition(|cell| !cell.is_empty()) else { return Ok(None) };
        if self.columns.is_none() && self.read_header(&cells)? {
            return Ok(None);
        }
        if self.columns.is_none() && last == 0 {
            self.title.get_or_insert(self.lines.number);
            return Ok(None);
        }
        if self.columns.is_none() {
            self.first_row = Some(self.lines.number);
        }
        let columns =
            self.columns.get_or_insert(ColumnLayout { indexes: [Some(0), Some(1), Some(2)], count: COLUMNS.len() });
        if last >= columns.count {
            let (found, count) = (last + 1, columns.count);
            return Err(format!("it has {found} fields instead of {count}; put a key with a separator in quotes"));
        }
        let [key, plan, anchor] =
            columns.indexes.map(|index| index.and_then(|at| cells.get_mut(at)).map(std::mem::take).unwrap_or_default());
        let change = |cell: String| match cell.trim() {
            "" => FieldUpdate::Keep,
            "-" => FieldUpdate::Remove,
            text => FieldUpdate::Set(text.to_owned()),
        };
        if spreadsheet::is_rounded_number(&key) {
            return Err(format!(
                "a spreadsheet has rounded the key {key}, so it may stand for several customers; load the keys into a \
                 column of text, and save the file again. If this is the exact key, write '{key}"
            ));
        }
        let key = spreadsheet::cell_to_key(&key).to_owned();
        Ok(Some(Assignment { key, plan: change(plan), anchor: change(anchor) }))
    }

    /// Takes the columns from the first row if that is a header, and returns whether it is.
    fn read_header(&mut self, cells: &[String]) -> Result<bool, String> {
        let names: Vec<String> = cells.iter().map(|cell| cell.trim().to_lowercase()).collect();
        let mut indexes = COLUMNS.map(|column| names.iter().position(|name| name == column));
        let mut keys = (0..names.len()).filter(|&at| is_key_column_name(&names[at]));
        // Accept another name for the key column only if there is exactly one candidate.
        if let (None, Some(at), None) = (indexes[0], keys.next(), keys.next()) {
            indexes[0] = Some(at);
        }
        // Accept `tier` only next to a key column. Otherwise this may be a data row with a plan of that name.
        if indexes[0].is_some() && indexes[1].is_none() {
            indexes[1] = names.iter().position(|name| name == "tier");
        }
        match indexes {
            [_, None, None] => return Ok(false),
            [None, ..] => return Err("the header has no column key; give the column of the keys this name".to_owned()),
            _ => {}
        }
        for (at, name) in
            names.iter().enumerate().filter(|(at, name)| !indexes.contains(&Some(*at)) && !name.is_empty())
        {
            if COLUMNS.contains(&name.as_str()) {
                return Err(format!("the header has the column {name} twice"));
            }
            self.warn_of_ignored_field(&cells[at]);
        }
        (self.columns, self.title) = (Some(ColumnLayout { indexes, count: cells.len() }), None);
        Ok(true)
    }
}

fn is_key_column_name(name: &str) -> bool {
    !name.is_empty() && KEY_NAMES.contains(&name.strip_suffix("id").unwrap_or(name).trim_end_matches([' ', '_', '-']))
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    fn read(file: impl Into<Vec<u8>>) -> Result<Vec<Assignment>, String> {
        let mut rows = AssignmentReader::new(LineReader::new("file".to_owned(), Cursor::new(file.into())));
        let all = std::iter::from_fn(|| rows.next().transpose());
        all.map(|row| row.map(|(_, assignment)| assignment).map_err(|failure| failure.to_string())).collect()
    }

    #[test]
    fn all_supported_file_formats_parse_to_the_same_assignments() {
        let set = |text: &str| FieldUpdate::Set(text.to_owned());
        let expected = vec![
            Assignment { key: "007".to_owned(), plan: set("pro"), anchor: set("2026-01-31") },
            Assignment { key: "Müller, \"Bo\"".to_owned(), plan: FieldUpdate::Remove, anchor: FieldUpdate::Keep },
        ];
        let files = [
            "key,plan,anchor\n007,pro,2026-01-31\n\"Müller, \"\"Bo\"\"\",-,\n",
            "\u{feff}\"Key\";\"Plan\";\"Anchor\";\r\n007;pro;2026-01-31;\r\nMüller, \"Bo\";-;;\r\n;;;\r\n",
            "Customers of January\n\n\"Exported, by hand\";;\nkey;plan;anchor\n007;pro;2026-01-31\nMüller, \"Bo\";-;\n",
            "Customer ID,Tier,Anchor\n007,pro,2026-01-31\n\"Müller, \"\"Bo\"\"\",-,\n",
            "\n007\tpro\t2026-01-31\r  \rMüller, \"Bo\"\t-",
            " 007 , pro , 2026-01-31\n \"Müller, \"\"Bo\"\"\" , -\n\n",
            "sep=|\nanchor|note|plan|key\n2026-01-31|\"two\r\nlines\"|pro|007\n||-|Müller, \"Bo\"\n",
            "{\"anchor\": \"2026-01-31\", \"key\": \"007\", \"plan\": \"pro\"}\r\n\r\n\u{feff}{\"key\": \"Müller, \\\"Bo\\\"\", \"plan\": null}",
        ];
        for file in files {
            assert_eq!(read(file).as_ref(), Ok(&expected), "{file}");
            for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
                let wide: Vec<u8> = [0xfeff].into_iter().chain(file.encode_utf16()).flat_map(bytes).collect();
                assert_eq!(read(wide).as_ref(), Ok(&expected), "UTF-16: {file}");
            }
        }
    }

    #[test]
    fn damaged_utf_16_is_refused() {
        let wide = |units: &[u16]| Vec::from_iter([0xfeff].iter().chain(units).flat_map(|unit| unit.to_le_bytes()));
        let units = Vec::from_iter("plan,key\npro,anna".encode_utf16());
        let (whole, with_surrogate) = (wide(&units), wide(&[&units[..], &[0xd800, 0x61]].concat()));
        assert!(read(whole.clone()).is_ok() && read("key,plan,name\nann,pro,M\u{fffd}ller").is_ok());
        for file in [whole[..whole.len() - 1].to_vec(), with_surrogate] {
            assert!(read(file).unwrap_err().contains("line 2: a character is damaged"));
        }
    }

    #[test]
    fn import_error_names_its_line_and_its_cause() {
        let endless = format!("ann,pro\n\"bob,pro\n{}", "cy,pro\n".repeat(ROW_BYTES_MAX / 6));
        let cases: [(&[u8], &str); 19] = [
            (b" \n", "file is empty"),
            (b"bob,\n\nann,pro", "line 1: this is neither a row"),
            (b"\nann\nbob\n", "line 2: this is neither a row"),
            (b"a\0,\0b\0", "line 1: this is not UTF-8"),
            (b"name,plan\nann,pro", "line 1: the header has no column key"),
            (b"id,customer,plan\n1,ann,pro", "line 1: the header has no column key"),
            (b"ann,pro\n1.23457E+11,pro", "line 2: a spreadsheet has rounded the key 1.23457E+11"),
            (b"1,2E+15;pro", "line 1: a spreadsheet has rounded"),
            (b"key,plan,Plan\n", "line 1: the header has the column plan twice"),
            (b"key,plan\r\n\"a\r\nb\",pro\r\nbob,\r\n", "line 4: \"bob\" has neither a plan nor an anchor"),
            (b"key,plan\nDoe, Jo,pro", "line 2: it has 3 fields instead of 2"),
            (b"ann,pro\n\"bob,pro\ncy,pro", "line 2: a quote is not closed"),
            (endless.as_bytes(), "line 2: a quote is not closed"),
            (b"\"ann\"e,pro", "line 1: text follows a closing quote"),
            (b"ann,pro\nM\xfcller,pro", "line 2: this is not UTF-8"),
            (&[b'x'; ROW_BYTES_MAX + 1], "line 1: the line is longer"),
            (b"[{\"key\": \"ann\"}]", "line 1: this is a list"),
            (b"{\"key\": 17, \"plan\": \"pro\"}\n{\"key\": 1.5}", "line 2: the key is missing, or no string"),
            (b"{\"key\": \"ann\", \"plan\": 1}", "line 1: the plan must be a string"),
        ];
        for (file, expected) in cases {
            let error = read(file).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
