//! Reads text from a file or from standard input. It may be UTF-8, or UTF-16 with a byte order mark. Lines end with
//! LF, CRLF or CR.

use std::{
    fmt::Display,
    fs::File,
    io::{self, BufRead, BufReader, Cursor, IsTerminal, Read},
    path::Path,
};

use bytes::Bytes;
use onceward_tasks::text_file;
use onceward_yaml::YamlNode;
use serde_json::value::RawValue;

use crate::{error::CliError, output::print_notice};

/// The largest document that a node accepts.
pub const DOCUMENT_BYTES_MAX: usize = 8 << 20;

/// Asks the user to type "yes". Returns `true` without asking if standard input is not a terminal.
pub fn ask_confirmation(question: &str) -> bool {
    if !io::stdin().is_terminal() {
        return true;
    }
    print_notice(question);
    io::stdin().lines().next().and_then(Result::ok).is_some_and(|line| line.trim().eq_ignore_ascii_case("yes"))
}

/// Opens a file, and returns its name for messages and its reader. The path `-` means standard input.
fn open(path: &Path) -> Result<(String, Box<dyn Read>), CliError> {
    if path == Path::new("-") {
        return Ok(("standard input".to_owned(), Box::new(io::stdin())));
    }
    let name = path.display().to_string();
    let file = File::open(path).map_err(|error| CliError::new(error.to_string()).with_location(&name))?;
    Ok((name, Box::new(file)))
}

/// The contents of a file or of standard input, held in memory so that they can be read more than once.
pub struct BufferedInput {
    name: String,
    bytes: Bytes,
}

impl BufferedInput {
    pub fn read(path: &Path, bytes_max: u64) -> Result<BufferedInput, CliError> {
        let ((name, source), mut bytes) = (open(path)?, Vec::new());
        source
            .take(bytes_max + 1)
            .read_to_end(&mut bytes)
            .map_err(|error| CliError::new(error.to_string()).with_location(&name))?;
        if bytes.len() as u64 > bytes_max {
            return Err(CliError::new(format!("{name} has more than {bytes_max} bytes, so split it")));
        }
        Ok(BufferedInput { name, bytes: bytes.into() })
    }

    pub fn lines(&self) -> LineReader {
        LineReader::new(self.name.clone(), Cursor::new(self.bytes.clone()))
    }
}

pub struct LineReader {
    pub name: String,
    reader: BufReader<Box<dyn Read>>,
    is_utf_16: bool,
    /// The number of the last line that was read.
    pub number: u64,
}

impl LineReader {
    /// Opens a file. The path `-` means standard input.
    pub fn open(path: &Path) -> Result<LineReader, CliError> {
        let (name, source) = open(path)?;
        Ok(LineReader::new(name, source))
    }

    pub fn new(name: String, source: impl Read + 'static) -> LineReader {
        let mut source = BufReader::new(source);
        // Both byte order marks of UTF-16 begin with a byte that UTF-8 never has.
        let is_utf_16 = source.fill_buf().is_ok_and(|start| start.first() >= Some(&0xfe));
        LineReader { name, reader: BufReader::new(Box::new(text_file::decode(source))), is_utf_16, number: 0 }
    }

    /// Returns an error that names this file and the given line.
    pub fn error_at_line(&self, line: u64, what: impl Display) -> CliError {
        CliError::new(what.to_string()).with_location(format_args!("{}, line {line}", self.name))
    }

    /// Returns the next line including its line ending, or `None` at the end of the input.
    pub fn next_line(&mut self, length_max: usize) -> Result<Option<String>, CliError> {
        let line = self.read_line_bytes(length_max).map_err(|error| self.error_at_line(self.number + 1, error))?;
        if line.is_empty() {
            return Ok(None);
        }
        self.number += 1;
        // UTF-16 without a byte order mark can pass for UTF-8 in which every second character is NUL.
        let line = str::from_utf8(&line).ok().filter(|line| self.number > 1 || !line.contains('\0'));
        let line =
            line.ok_or_else(|| self.error_at_line(self.number, "this is not UTF-8; save the file as UTF-8 text"))?;
        // The decoder puts this character in place of invalid UTF-16.
        if self.is_utf_16 && line.contains(char::REPLACEMENT_CHARACTER) {
            return Err(self.error_at_line(self.number, "a character is damaged (U+FFFD); export the file again"));
        }
        // Concatenated files have byte order marks in the middle, which the decoder doesn't remove.
        Ok(Some(line.trim_start_matches('\u{feff}').to_owned()))
    }

    fn read_line_bytes(&mut self, length_max: usize) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        while let Some(&byte) = self.reader.fill_buf()?.first().filter(|it| **it == b'\n' || !line.ends_with(b"\r")) {
            self.reader.consume(1);
            line.push(byte);
            if byte == b'\n' {
                break;
            }
            if line.len() > length_max {
                return Err(io::Error::other(format!("the line is longer than {length_max} bytes")));
            }
        }
        Ok(line)
    }

    /// Reads all remaining text. Fails if it is blank or longer than [`DOCUMENT_BYTES_MAX`].
    pub fn read_to_end(&mut self) -> Result<String, CliError> {
        let mut text = String::new();
        while let Some(line) = self.next_line(DOCUMENT_BYTES_MAX)? {
            text.push_str(&line);
            if text.len() > DOCUMENT_BYTES_MAX {
                return Err(CliError::new(format!("{} has more than {DOCUMENT_BYTES_MAX} bytes", self.name)));
            }
        }
        if text.trim().is_empty() { Err(self.empty_input_error()) } else { Ok(text) }
    }

    /// Returns the error for an empty input. That is an error because a program that fails often leaves an empty file.
    pub fn empty_input_error(&self) -> CliError {
        CliError::new(format!("{} is empty", self.name))
    }
}

/// Reads a JSON or YAML file and returns it as JSON. If it is YAML, `prepare` may modify it first.
pub fn read_document(path: &Path, prepare: impl FnOnce(&mut YamlNode)) -> Result<Box<RawValue>, CliError> {
    let mut lines = LineReader::open(path)?;
    let text = lines.read_to_end()?;
    let not_json = match serde_json::from_str(&text) {
        Ok(json) => return Ok(json),
        Err(error) => CliError::new(format!("{} is not JSON: {error}", lines.name)),
    };
    let mut node = match YamlNode::read(&text) {
        Ok(node) if !node.members().is_empty() => node,
        Err(why) if !text.trim_start().starts_with('{') => {
            return Err(CliError::new(format!("{} is not YAML: {why}", lines.name)));
        }
        _ => return Err(not_json),
    };
    prepare(&mut node);
    Ok(RawValue::from_string(node.to_json()).expect("it is JSON"))
}
