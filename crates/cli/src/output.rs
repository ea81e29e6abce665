//! The output of commands: tables for people or the node's own JSON for programs, printed once or repeatedly with
//! `--watch`.

use std::{
    io::{self, IsTerminal, Write},
    process::{ExitCode, exit},
    time::Duration,
};

use clap::Args;
use comfy_table::{Table, presets::NOTHING};

use crate::{
    client::{ApiRequest, ApiResponse, Client},
    error::CliError,
    escape::{self, escape_multiline, escape_single_line},
    times::bounded_duration_parser,
};

#[derive(Args)]
pub struct OutputFormat {
    /// Prints the node's response as JSON.
    #[arg(long)]
    pub json: bool,
}

/// The options of commands that only read.
#[derive(Args)]
pub struct ReadOptions {
    #[command(flatten)]
    format: OutputFormat,
    /// Refreshes the output every DURATION, until Ctrl-C. Default: 2s.
    #[arg(long, value_name = "DURATION", num_args = 0..=1, require_equals = true, default_missing_value = "2")]
    #[arg(value_parser = parse_watch_interval)]
    watch: Option<Duration>,
}

/// Moves the cursor to the top left corner and clears the screen.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

fn parse_watch_interval(text: &str) -> Result<Duration, String> {
    bounded_duration_parser("100ms", "1h")(text).map(Duration::from_millis)
}

impl ReadOptions {
    /// Sends the request and prints the response, as JSON or as `text` renders it. The exit code is the one that `text`
    /// returns.
    pub async fn fetch_and_print(
        &self,
        client: &Client,
        request: ApiRequest,
        text: impl Fn(&ApiResponse) -> Result<(String, ExitCode), CliError>,
    ) -> Result<ExitCode, CliError> {
        self.print_or_watch(async |json| {
            let response = client.send(&request).await?;
            let (text, code) = text(&response)?;
            Ok((if json { response.text } else { text }, code))
        })
        .await
    }

    /// Prints what `read` returns, once or until Ctrl-C. Its argument says whether JSON is wanted.
    pub async fn print_or_watch(
        &self,
        read: impl AsyncFn(bool) -> Result<(String, ExitCode), CliError>,
    ) -> Result<ExitCode, CliError> {
        let escape = if self.format.json { escape::escape_json } else { escape_multiline };
        let read = async || read(self.format.json).await.map(|(text, code)| (escape(&text), code));
        let Some(pause) = self.watch else {
            let (text, code) = read().await?;
            print_unescaped(&text)?;
            return Ok(code);
        };
        let clear = if io::stdout().is_terminal() && !self.format.json { CLEAR_SCREEN } else { "" };
        loop {
            // Print an error and keep watching, because the next call may succeed.
            let text = read().await.map_or_else(|failure: CliError| failure.to_string(), |(text, _)| text);
            print_unescaped(&format!("{clear}{text}"))?;
            tokio::time::sleep(pause).await;
        }
    }
}

impl OutputFormat {
    /// Prints the response body with `--json`, and otherwise `text`. If the response has no body, it always prints
    /// `text`.
    pub fn print(&self, response: &ApiResponse, text: &str) -> Result<(), CliError> {
        if self.json && !response.text.is_empty() {
            print_unescaped(&escape::escape_json(&response.text))
        } else {
            print(text)
        }
    }
}

/// Prints a line of text, with its control characters escaped.
pub fn print(text: &str) -> Result<(), CliError> {
    print_unescaped(&escape_multiline(text))
}

/// Prints text that the caller has already escaped. If the pipe is closed (`onceward … | head`), the process exits.
pub fn print_unescaped(text: &str) -> Result<(), CliError> {
    let mut stdout = io::stdout().lock();
    match writeln!(stdout, "{}", text.trim_end()).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => exit(0),
        printed => printed.map_err(|error| CliError::new(format!("cannot print: {error}"))),
    }
}

/// Prints a message to standard error, so that it doesn't mix with output that a program may be parsing.
pub fn print_notice(text: &str) {
    // A failure to write to standard error doesn't stop the command.
    let _ = writeln!(io::stderr(), "{}", escape_multiline(text));
}

/// A progress counter for a long command. On a terminal it shows every update, and otherwise a line for every ten
/// thousand items.
pub struct ProgressCounter {
    noun: &'static str,
    pub count: u64,
}

impl ProgressCounter {
    pub fn new(noun: &'static str) -> ProgressCounter {
        ProgressCounter { noun, count: 0 }
    }

    pub fn add(&mut self, count: u64) {
        let is_round = (self.count + count) / 10_000 > self.count / 10_000;
        self.count += count;
        let progress = format!("{} so far", pluralize(self.count, self.noun));
        if io::stderr().is_terminal() {
            // The next line overwrites it.
            let _ = write!(io::stderr(), "{progress}\r");
        } else if is_round {
            print_notice(&progress);
        }
    }

    /// Erases the progress line, and returns the count.
    pub fn finish(&self) -> u64 {
        if io::stderr().is_terminal() {
            let _ = write!(io::stderr(), "\x1b[K");
        }
        self.count
    }
}

/// Formats a node's warnings, one on each line.
pub fn format_warnings(warnings: &[String]) -> String {
    warnings.iter().map(|warning| format!("warning: {}\n", escape_single_line(warning))).collect()
}

/// Joins the items with a separator, or returns `None` if there are none.
pub fn join_non_empty<T: ToString>(items: impl IntoIterator<Item = T>, separator: &str) -> Option<String> {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    (!items.is_empty()).then(|| items.join(separator))
}

/// Collapses a text to one line, and [truncates](truncate_chars) it to fit into a table.
pub fn single_line_excerpt(text: &str, chars_max: usize) -> String {
    truncate_chars(&Vec::from_iter(text.split_whitespace()).join(" "), chars_max)
}

/// Returns the first `chars_max` characters of a text, followed by `…` if there are more.
pub fn truncate_chars(text: &str, chars_max: usize) -> String {
    text.char_indices().nth(chars_max).map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

/// Formats a number with its noun: `1 key`, `2 keys`.
pub fn pluralize(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Formats a table with a header and aligned columns.
pub fn format_table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(header);
    table.add_rows(rows.into_iter().map(|row| row.map(|cell| escape_single_line(&cell))));
    table.column_iter_mut().for_each(|column| {
        column.set_padding((0, 3));
    });
    table.trim_fmt()
}

/// Formats names and values as two aligned columns. Pairs without a value are left out.
pub fn format_key_value_pairs<const N: usize>(pairs: [(&str, Option<String>); N]) -> String {
    let width = pairs.iter().map(|(name, _)| name.len()).max().unwrap_or_default();
    let lines = pairs
        .iter()
        .filter_map(|(name, value)| Some(format!("{name:width$}   {}\n", escape_single_line(value.as_ref()?))));
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_columns_are_aligned_without_trailing_spaces() {
        let rows = [["1", "127.0.0.1:4001"], ["2", "up"]].map(|row| row.map(str::to_owned));
        assert_eq!(format_table(["NODE", "HTTP"], rows), "NODE   HTTP\n1      127.0.0.1:4001\n2      up");
    }

    #[test]
    fn terminal_escape_sequences_in_table_cells_are_escaped() {
        let key = "\x1b]0;owned\x07 ü \u{9b}2J".to_owned();
        let shown = format_table(["KEY"], [[key.clone()]]);
        assert_eq!(shown, "KEY\n\\u{1b}]0;owned\\u{7} ü \\u{9b}2J");
        assert_eq!(
            format_key_value_pairs([("key", Some(key)), ("body", None)]),
            "key    \\u{1b}]0;owned\\u{7} ü \\u{9b}2J\n"
        );
    }
}
