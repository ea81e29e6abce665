//! The decoder, compared with rmp-serde's own deserializer.

use std::collections::BTreeMap;

use bytes::Bytes;
use onceward_core::codec::{decode, encode};
use proptest::{collection, option, prelude::*, sample::Index};
use serde::{Deserialize, Serialize};

/// A value that covers every type in serde's data model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Value {
    Empty,
    Units((), Unit),
    Numbers(bool, u8, u64, i16, i64, u128, i128),
    Floats(f32, f64),
    Texts { letter: char, text: String, bytes: Bytes, array: [u8; 3] },
    Record(Box<Record>),
    List(Vec<Value>),
    Map(BTreeMap<u32, Value>),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Unit;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Newtype(Option<Value>);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Record {
    first: Newtype,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    added: Option<u16>,
}

fn values() -> impl Strategy<Value = Value> {
    let texts =
        |(letter, text, bytes, array): (_, _, Vec<u8>, _)| Value::Texts { letter, text, bytes: bytes.into(), array };
    let leaves = prop_oneof![
        Just(Value::Empty),
        Just(Value::Units((), Unit)),
        any::<(bool, u8, u64, i16, i64, u128, i128)>()
            .prop_map(|(a, b, c, d, e, f, g)| Value::Numbers(a, b, c, d, e, f, g)),
        (-1e9_f32..1e9, -1e99..1e99).prop_map(|(narrow, wide)| Value::Floats(narrow, wide)),
        any::<(char, String, Vec<u8>, [u8; 3])>().prop_map(texts),
    ];
    leaves.prop_recursive(4, 64, 4, |inner| {
        let record = |(first, added)| Value::Record(Box::new(Record { first: Newtype(first), added }));
        prop_oneof![
            (option::of(inner.clone()), any::<Option<u16>>()).prop_map(record),
            collection::vec(inner.clone(), 0..5).prop_map(Value::List),
            collection::btree_map(any::<u32>(), inner, 0..4).prop_map(Value::Map),
        ]
    })
}

proptest! {
    #[test]
    fn values_round_trip_and_corrupt_bytes_that_decode_agree_with_rmp_serde(value in values(), at: Index) {
        let mut bytes = encode(&value).to_vec();
        prop_assert_eq!(decode(&bytes), Ok(value));
        prop_assert!(decode::<Value>(&bytes[..at.index(bytes.len())]).is_err());
        for byte in 0..=u8::MAX {
            *at.get_mut(&mut bytes) = byte;
            if let Ok(ours) = decode::<Value>(&bytes) {
                let theirs: Value = rmp_serde::from_slice(&bytes[1..]).unwrap();
                // NaN doesn't equal itself.
                prop_assert!(ours == theirs || encode(&ours) == encode(&theirs));
            }
        }
    }
}

#[test]
fn nesting_limit_does_not_count_siblings() {
    let wide = Value::List(vec![Value::List(vec![Value::Empty]); 70_000]);
    assert_eq!(decode(&encode(&wide)), Ok(wide));
}

#[test]
fn extra_array_item_is_an_error_and_not_read_as_the_next_value() {
    assert!(decode::<((u8,), u8)>(&[1, 0x92, 0x92, 7, 8]).is_err());
}
