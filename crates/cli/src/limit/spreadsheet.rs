//! Protects keys and dates from the conversions that spreadsheets make. A leading apostrophe makes a spreadsheet keep a
//! key as text, so the export writes one and the import drops it.

use clap::ValueEnum;
use jiff::civil::Date;

use crate::escape;

/// Returns whether the cell is a long number that a spreadsheet has rounded, like `1.23457E+11`. Its other digits are
/// lost.
pub fn is_rounded_number(cell: &str) -> bool {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let Some((digits, exponent)) = cell.split_once("E+").or_else(|| cell.split_once("e+")) else { return false };
    let (first, rest) = digits.split_once(['.', ',']).unwrap_or((digits, "0"));
    first.len() == 1 && [first, rest, exponent].into_iter().all(is_number)
}

/// Returns whether a spreadsheet would take the key for a formula or a rounded number. The key's own leading
/// apostrophes are ignored here, so that no two keys get the same cell.
fn needs_apostrophe(key: &str) -> bool {
    let key = key.trim_start_matches('\'');
    key.trim_start().starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']) || is_rounded_number(key)
}

/// Formats a CSV line that begins with a key. Control characters are escaped only for a terminal. CSV has no escapes,
/// so a file gets the exact key.
pub fn format_csv_line(key: &str, other_cells: &str, is_terminal: bool) -> String {
    let is_special = |letter: char| letter.is_control() || letter.is_whitespace() || ",;\"\u{feff}".contains(letter);
    let cell = key_to_cell(key);
    let key = if cell.contains(is_special) { format!("\"{}\"", cell.replace('"', "\"\"")) } else { cell };
    let line = format!("{key},{other_cells}");
    if is_terminal { escape::escape_single_line(&line) } else { line }
}

fn key_to_cell(key: &str) -> String {
    if needs_apostrophe(key) { format!("'{key}") } else { key.to_owned() }
}

pub fn cell_to_key(cell: &str) -> &str {
    cell.strip_prefix('\'').filter(|key| needs_apostrophe(key)).unwrap_or(cell)
}

/// The forms of dates in which the day can't be taken for the month, once their separators are spaces.
const CLEAR_DATES: [&str; 7] = ["%Y %m %d", "%Y %b %d", "%Y %B %d", "%d %b %Y", "%d %B %Y", "%b %d %Y", "%B %d %Y"];

/// The order of the day and the month in a date that ends with the year.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DateOrder {
    DayFirst,
    MonthFirst,
}

/// Converts an unambiguous date to ISO 8601: `15 Mar 2026 9:30` becomes `2026-03-15 09:30`, and ` UTC` becomes `Z`.
/// Other text is returned unchanged, such as `03/04/2026` without an `order`.
pub fn to_iso_date(text: &str, order: Option<DateOrder>) -> String {
    let converted = || {
        let end = text.find(':').map_or(Some(text.len()), |colon| text[..colon].rfind([' ', 'T']))?;
        let (date, time) = text.split_at(end);
        let date = parse_date(date, order)?;
        let time = if time.find(':') == Some(2) { format!(" 0{}", &time[1..]) } else { time.to_owned() };
        let time = time.replace(" +0000 UTC", "Z").replace(" UTC", "Z").replace(" GMT", "Z");
        let time = time.replace(" +", "+").replace(" -", "-");
        Some(format!("{date}{time}"))
    };
    converted().unwrap_or_else(|| text.to_owned())
}

/// Without an `order`, a date with dots has the day first.
fn parse_date(text: &str, order: Option<DateOrder>) -> Option<Date> {
    let words = text.split(|it: char| it.is_whitespace() || "-/.,".contains(it)).filter(|word| !word.is_empty());
    let words: [&str; 3] = words.collect::<Vec<_>>().try_into().ok()?;
    // British spreadsheets abbreviate September with four letters.
    let spaced = words.map(|word| if word.eq_ignore_ascii_case("sept") { "sep" } else { word }).join(" ");
    let parse = |form| Date::strptime(form, &spaced).ok().filter(|date| date.year() >= 1_000);
    let (day_first, month_first) = (parse("%d %m %Y"), parse("%m %d %Y"));
    CLEAR_DATES.into_iter().find_map(parse).or(match order {
        Some(DateOrder::DayFirst) => day_first,
        Some(DateOrder::MonthFirst) => month_first,
        None if text.contains('.') || day_first == month_first => day_first,
        None => day_first.xor(month_first),
    })
}

#[test]
fn only_unambiguous_dates_are_converted() {
    for text in ["15.03.2026", "15. 3. 2026", "15 Mar 2026", "15-MAR-2026", "March 15, 2026", "3/15/2026", "2026/3/15"]
    {
        assert_eq!(
            [to_iso_date(text, None), to_iso_date(&format!("{text} 9:30"), None)],
            ["2026-03-15", "2026-03-15 09:30"]
        );
    }
    assert_eq!(to_iso_date("5-Sept-2026", None), "2026-09-05");
    for text in ["03/04/2026", "31.02.2026", "2026 315", "15.03.26", "15 Ma 2026", "46096", "2026-03-15T09"] {
        assert_eq!(to_iso_date(text, None), text);
    }
}

#[test]
fn explicit_date_order_parses_every_day_and_never_swaps_day_and_month() {
    for day in jiff::civil::date(2028, 1, 1).series(jiff::Span::new().days(1)).take(366) {
        for (form, order) in [("%d/%m/%Y", DateOrder::DayFirst), ("%-m.%-d.%Y", DateOrder::MonthFirst)] {
            assert_eq!(to_iso_date(&day.strftime(form).to_string(), Some(order)), day.to_string());
            assert_eq!(to_iso_date(&day.to_string(), Some(order)), day.to_string());
        }
    }
    assert_eq!(to_iso_date("31/01/2026", Some(DateOrder::MonthFirst)), "31/01/2026");
}

#[test]
fn database_timestamp_formats_parse_as_instants() {
    for end in ["00:00:00 UTC", "0:00:00.000 GMT", "00:00:00+00", "01:00:00 +0100", "00:00:00 +0000 UTC"] {
        let instant = to_iso_date(&format!("2026-03-15 {end}"), None).parse::<jiff::Timestamp>();
        assert_eq!(instant.unwrap().to_string(), "2026-03-15T00:00:00Z");
    }
}
