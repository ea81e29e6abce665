//! Tests of reading and writing history files, and of detecting runs that did not exercise their nemeses.

use std::{fs, path::Path};

use onceward_checkers::{
    coverage_gaps,
    history::{Effect, History, Nemesis, Record},
};

fn fixture(name: &str) -> String {
    let path = Path::new("tests/fixtures").join(name);
    fs::read_to_string(path).expect("it is in the repository")
}

fn history(text: &str) -> History {
    History::read(text.as_bytes()).expect("every line is a record")
}

#[test]
fn a_history_reads_back_as_it_was_written() {
    let first = history(&fixture("g5-ended.correct.jsonl"));
    let mut written = Vec::new();
    for operation in &first.operations {
        Record::Operation(operation.clone()).write(&mut written).unwrap();
    }
    for delivery in &first.deliveries {
        Record::Delivery(delivery.clone()).write(&mut written).unwrap();
    }
    assert_eq!(History::read(written.as_slice()).unwrap(), first);
}

#[test]
fn truncated_last_line_is_ignored() {
    let text = fixture("g8-states.correct.jsonl");
    let torn = &text[..text.len() - 20];
    assert_eq!(history(torn).state_hashes.len(), history(&text).state_hashes.len() - 1);
}

#[test]
fn parse_error_names_the_line_number() {
    let text = fixture("g8-states.correct.jsonl").replacen("\n", "\n?\n", 1);
    let error = History::read(text.as_bytes()).unwrap_err();
    assert!(error.to_string().starts_with("line 2: "), "{error}");
}

fn with_nemesis(from_us: u64, until_us: u64, count: u64) -> History {
    let mut history = history(&fixture("g3-message.correct.jsonl"));
    let effects = vec![Effect { name: "refused".to_owned(), count }];
    let (name, target) = ("halves".to_owned(), String::new());
    history.push(Record::Nemesis(Nemesis { from_us, until_us, name, target, effects }));
    history
}

#[test]
fn run_with_an_effective_nemesis_has_no_coverage_gaps() {
    assert_eq!(coverage_gaps(&with_nemesis(0, 2_000_000, 3)), Vec::<String>::new());
}

#[test]
fn run_without_calls_or_nemesis_effects_reports_coverage_gaps() {
    let nothing = coverage_gaps(&History::default());
    assert_eq!(nothing, ["no call was answered"]);
    let toothless = coverage_gaps(&with_nemesis(0, 2_000_000, 0));
    assert_eq!(toothless, ["nemesis halves had no effect (played: 1)"]);
    let lonely = coverage_gaps(&with_nemesis(5_000_000, 6_000_000, 3));
    assert_eq!(lonely, ["there were no calls while nemesis halves acted (played: 1)"]);
}
