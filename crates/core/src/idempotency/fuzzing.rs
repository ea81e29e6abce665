//! A fuzz target for decoding idempotency records, which are private to this crate. It is compiled only by cargo-fuzz
//! and in tests, which keep it from breaking unnoticed.

use super::record::Record;
use crate::{codec, time::ShardTime};

/// Decodes arbitrary bytes as a record, encodes it again, and evaluates it at extreme times.
///
/// # Panics
///
/// If the round trip changes the record, or if a record that is neither expired nor indeterminate has no due time in
/// the future.
pub fn fuzz_record(row: &[u8]) {
    let Ok(record) = codec::decode::<Record>(row) else { return };
    assert_eq!(codec::decode::<Record>(&codec::encode(&record)).as_ref(), Ok(&record));
    for now in [0, 1, 1 << 40, u64::MAX - 1, u64::MAX].map(ShardTime) {
        let is_shown = record.public_state(now).is_some();
        assert_eq!(record.view(now).is_some(), is_shown);
        let waits_for_a_person = record.public_state(now) == Some(super::RecordState::Indeterminate);
        assert!(record.next_deadline(now).is_some_and(|due| due > now) || !is_shown || waits_for_a_person);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_rows_pass_the_fuzz_target() {
        for line in include_str!("../../tests/golden/idempotency_rows.hex").lines() {
            let (_, hex) = line.rsplit_once(' ').expect("a key and a value");
            let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex");
            let row: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
            fuzz_record(&row);
        }
    }
}
