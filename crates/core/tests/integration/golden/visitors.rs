//! Golden tests for format 10's checks of keys that stand for addresses.

use onceward_core::format::Format;

use super::{assert_golden, bytes_of, hex};
use crate::kit::{
    Shard,
    plans::{checking, item, quota},
};

#[test]
fn format_10_marks_an_address_and_keeps_its_id_for_a_late_refund() {
    let (mut shard, mut visitor) = (Shard::dated_at(Format::TEN, quota("10/month", &[])), item(1, None, None));
    visitor.options.is_address = true;
    let command = checking(vec![visitor], Some("r"));
    let mut lines = vec![("Command".to_owned(), bytes_of(&command))];
    shard.apply(command);
    lines.extend(shard.rows.state.into_iter().map(|(key, value)| (format!("state {}", hex(&key)), value)));
    assert_golden("format-10/visitors.hex", &lines);
}
