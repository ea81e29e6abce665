//! Reads assignments from CSV or JSON lines, as people and their spreadsheets write them. The first line that isn't blank
//! tells the form.

use std::collections::BTreeSet;

use serde_json::Value;

use super::assign::{Assignment, Change};
use crate::{failure::Failure, input::Lines, output::note};

/// A row may have columns that nobody reads. The bound ends a row whose quote is never closed.
const ROW_BYTES_MAX: usize = 1 << 20;
/// A file without a header has its columns in this order.
const COLUMNS: [&str; 3] = ["key", "plan", "anchor"];
/// The unknown columns that get a warning.
const WARNINGS_MAX: usize = 10;

pub struct Rows {
    pub lines: Lines,
    is_json: Option<bool>,
    separator: Option<char>,
    columns: Option<Columns>,
    /// The unknown columns or fields that got a warning.
    ignored: BTreeSet<String>,
}

struct Columns {
    /// The places of [`COLUMNS`].
    places: [Option<usize>; 3],
    count: usize,
}

impl Rows {
    pub fn new(lines: Lines) -> Rows {
        Rows { lines, is_json: None, separator: None, columns: None, ignored: BTreeSet::new() }
    }

    /// Returns the next assignment, with the number of the line in which it begins.
    pub fn next(&mut self) -> Result<Option<(u64, Assignment)>, Failure> {
        while let Some(line) = self.lines.next(ROW_BYTES_MAX)? {
            let (number, text) = (self.lines.number, line.trim());
            if text.is_empty() {
                continue;
            }
            let is_json = *self.is_json.get_or_insert_with(|| text.starts_with(['{', '[']));
            let read = match is_json {
                true => self.of_json(text).map(Some),
                false => self.cells(line).map(|cells| self.of_cells(cells))?,
            };
            match read.map_err(|why| self.lines.failure(number, why))? {
                Some(Assignment { plan: Change::Keep, anchor: Change::Keep, key }) => {
                    let (start, remove) =
                        (key.chars().take(40).collect::<String>(), if is_json { "null" } else { "-" });
                    let why = format!("{start:?} has neither a plan nor an anchor; to remove a plan, write {remove}");
                    return Err(self.lines.failure(number, why));
                }
                Some(assignment) => return Ok(Some((number, assignment))),
                None => {}
            }
        }
        if self.is_json.is_none() { Err(self.lines.empty()) } else { Ok(None) }
    }

    fn ignore(&mut self, name: &str) {
        if self.ignored.len() < WARNINGS_MAX && self.ignored.insert(name.to_owned()) {
            note(&format!("warning: {name:?} is ignored, because only key, plan and anchor are read"));
        }
    }

    fn of_json(&mut self, line: &str) -> Result<Assignment, String> {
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
            None => Ok(Change::Keep),
            Some(Value::Null) => Ok(Change::Remove),
            Some(Value::String(text)) => Ok(Change::Set(text)),
            Some(_) => Err(format!("the {name} must be a string, or null to remove it")),
        };
        let assignment = Assignment { key, plan: change("plan")?, anchor: change("anchor")? };
        fields.keys().for_each(|name| self.ignore(name));
        Ok(assignment)
    }

    /// Splits the row that begins with this line. It reads more lines while a quote is open.
    fn cells(&mut self, line: String) -> Result<Vec<String>, Failure> {
        // Excel reads and writes this first line.
        if let (None, Some(named)) = (self.separator, line.strip_prefix("sep=")) {
            self.separator = named.chars().next();
            return Ok(Vec::new());
        }
        let mut row = Row::new(*self.separator.get_or_insert_with(|| separator(&line)));
        let (number, mut line, mut length) = (self.lines.number, line, 0);
        loop {
            length += line.len();
            line.chars()
                .try_for_each(|character| row.push(character))
                .map_err(|why| self.lines.failure(number, why))?;
            if row.state != State::Quoted {
                return Ok(row.finish());
            }
            let next = self.lines.next(ROW_BYTES_MAX)?.filter(|_| length <= ROW_BYTES_MAX);
            line = next.ok_or_else(|| self.lines.failure(number, "a quote is not closed"))?;
        }
    }

    /// Returns `None` for the header, and for a row without content.
    fn of_cells(&mut self, mut cells: Vec<String>) -> Result<Option<Assignment>, String> {
        let Some(last) = cells.iter().rposition(|cell| !cell.is_empty()) else { return Ok(None) };
        if self.columns.is_none() && self.read_header(&cells)? {
            return Ok(None);
        }
        if self.columns.is_none() && last == 0 {
            return Err("the file must begin with a header or a row like ann,pro, not with a title or a comment".into());
        }
        let columns = self.columns.get_or_insert(Columns { places: [Some(0), Some(1), Some(2)], count: COLUMNS.len() });
        if last >= columns.count {
            let (found, count) = (last + 1, columns.count);
            return Err(format!("it has {found} fields instead of {count}; put a key with a separator in quotes"));
        }
        let [key, plan, anchor] =
            columns.places.map(|place| place.and_then(|at| cells.get_mut(at)).map(std::mem::take).unwrap_or_default());
        let change = |cell: String| match cell.trim() {
            "" => Change::Keep,
            "-" => Change::Remove,
            text => Change::Set(text.to_owned()),
        };
        Ok(Some(Assignment { key, plan: change(plan), anchor: change(anchor) }))
    }

    /// Takes the columns from the first row, if that is a header.
    fn read_header(&mut self, cells: &[String]) -> Result<bool, String> {
        let names: Vec<String> = cells.iter().map(|cell| cell.trim().to_lowercase()).collect();
        let places = COLUMNS.map(|column| names.iter().position(|name| name == column));
        match places {
            [_, None, None] => return Ok(false),
            [None, ..] => return Err("the header has no column key; give the column of the keys this name".to_owned()),
            _ => {}
        }
        for (at, name) in names.iter().enumerate().filter(|(at, name)| !places.contains(&Some(*at)) && !name.is_empty())
        {
            if COLUMNS.contains(&name.as_str()) {
                return Err(format!("the header has the column {name} twice"));
            }
            self.ignore(&cells[at]);
        }
        self.columns = Some(Columns { places, count: cells.len() });
        Ok(true)
    }
}

/// Finds the separator of the first row. A file with tabs or semicolons may have commas in its fields without quotes.
fn separator(line: &str) -> char {
    let is_outside_quotes = |separator: &char| line.trim().split('"').step_by(2).any(|part| part.contains(*separator));
    ['\t', ';'].into_iter().find(is_outside_quotes).unwrap_or(',')
}

/// A row of CSV while it is read. Spaces around a field are dropped, and those within quotes are kept.
struct Row {
    separator: char,
    cells: Vec<String>,
    cell: String,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Plain,
    Quoted,
    /// The last character was a quote. It closes the field, unless another one follows.
    Quote,
    Closed,
}

impl Row {
    fn new(separator: char) -> Row {
        Row { separator, cells: Vec::new(), cell: String::new(), state: State::Plain }
    }

    fn push(&mut self, character: char) -> Result<(), String> {
        match (self.state, character) {
            (State::Quoted, '"') => self.state = State::Quote,
            (State::Quoted, _) | (State::Quote, '"') => {
                self.cell.push(character);
                self.state = State::Quoted;
            }
            _ if character == self.separator => self.end_cell(),
            (State::Plain, '"') if self.cell.is_empty() => self.state = State::Quoted,
            (State::Plain, _) if self.cell.is_empty() && character.is_whitespace() => {}
            (State::Plain, _) => self.cell.push(character),
            _ if character.is_whitespace() => self.state = State::Closed,
            _ => return Err("text follows a closing quote; within quotes, write a quote twice".to_owned()),
        }
        Ok(())
    }

    fn end_cell(&mut self) {
        if self.state == State::Plain {
            self.cell.truncate(self.cell.trim_end().len());
        }
        self.cells.push(std::mem::take(&mut self.cell));
        self.state = State::Plain;
    }

    fn finish(mut self) -> Vec<String> {
        self.end_cell();
        self.cells
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    fn read(file: impl Into<Vec<u8>>) -> Result<Vec<Assignment>, String> {
        let mut rows = Rows::new(Lines::new("file".to_owned(), Cursor::new(file.into())).unwrap());
        let all = std::iter::from_fn(|| rows.next().transpose());
        all.map(|row| row.map(|(_, assignment)| assignment).map_err(|failure| failure.to_string())).collect()
    }

    #[test]
    fn every_way_to_write_a_file_gives_the_same_assignments() {
        let set = |text: &str| Change::Set(text.to_owned());
        let expected = vec![
            Assignment { key: "007".to_owned(), plan: set("pro"), anchor: set("2026-01-31") },
            Assignment { key: "Müller, \"Bo\"".to_owned(), plan: Change::Remove, anchor: Change::Keep },
        ];
        let files = [
            "key,plan,anchor\n007,pro,2026-01-31\n\"Müller, \"\"Bo\"\"\",-,\n",
            "\u{feff}\"Key\";\"Plan\";\"Anchor\";\r\n007;pro;2026-01-31;\r\nMüller, \"Bo\";-;;\r\n;;;\r\n",
            "\n007\tpro\t2026-01-31\r  \rMüller, \"Bo\"\t-",
            " 007 , pro , 2026-01-31\n \"Müller, \"\"Bo\"\"\" , -\n\n",
            "sep=|\nanchor|note|plan|key\n2026-01-31|\"two\r\nlines\"|pro|007\n||-|Müller, \"Bo\"\n",
            "{\"anchor\": \"2026-01-31\", \"key\": \"007\", \"plan\": \"pro\"}\r\n\r\n\u{feff}{\"key\": \"Müller, \\\"Bo\\\"\", \"plan\": null}",
        ];
        for file in files {
            assert_eq!(read(file).as_ref(), Ok(&expected), "{file}");
            for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
                let wide: Vec<u8> = file.encode_utf16().flat_map(bytes).collect();
                assert_eq!(read(wide).as_ref(), Ok(&expected), "UTF-16: {file}");
            }
        }
    }

    #[test]
    fn an_error_names_its_line_and_its_cause() {
        let endless = format!("ann,pro\n\"bob,pro\n{}", "cy,pro\n".repeat(ROW_BYTES_MAX / 6));
        let cases: [(&[u8], &str); 14] = [
            (b" \n", "file is empty"),
            (b"Customers,\n\nkey,plan", "line 1: the file must begin with a header"),
            (b"customer,plan\nann,pro", "line 1: the header has no column key"),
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
