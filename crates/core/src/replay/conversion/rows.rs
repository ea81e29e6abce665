//! Converts the rows of a shard in place, in batches. A cursor row records the progress, so the caller only has to
//! write each batch atomically.

use std::collections::{BTreeMap, btree_map::Entry};

use bytes::Bytes;
use rmpv::Value;
use serde::{Deserialize, de::IgnoredAny};

use super::values::{
    ConversionResult, append_fields, array_mut, convert_endpoint, convert_endpoint_spec, convert_event_type_spec,
    enum_variant_mut, malformed_error, parse, struct_fields_mut, to_bytes,
};
use crate::{
    codec::{
        self,
        keys::{self, Kind},
    },
    format::Format,
    id::{AppId, MessageId},
    limits::{EffectiveRule, Policy, PolicyChain, PolicyName, PolicySpec},
    placement::Placement,
    rows::{ReadRows, Row, Rows, RowsError, Table, corruption_error, read},
    time::ShardTime,
};

/// The row kinds that differ between the formats, in the order of conversion. Policies come last, because converting a
/// bucket reads its policy.
const KINDS: [Kind; 11] = [
    Kind::Bucket,
    Kind::Endpoint,
    Kind::EndpointState,
    Kind::Message,
    Kind::Delivery,
    Kind::Due,
    Kind::Attempt,
    Kind::Request,
    Kind::EventType,
    Kind::EventTypes,
    Kind::PolicyChain,
];
const BATCH_ROWS: usize = 2_048;

/// The number and total size of some converted rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ConversionStats {
    pub rows: u64,
    pub bytes: u64,
}

impl ConversionStats {
    fn add(&mut self, rows: &[Row]) {
        self.rows += rows.len() as u64;
        self.bytes += rows.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum::<u64>();
    }
}

/// Converts all remaining rows as a dry run, and returns their number and size.
pub fn dry_run_conversion(rows: &dyn ReadRows) -> Result<ConversionStats, RowsError> {
    let mut all = ConversionStats::default();
    if Format::load(rows)? == Format::ONE {
        return Ok(all);
    }
    let mut after = read::<Bytes>(rows, &keys::CONVERSION)?;
    loop {
        let batch = next_batch(rows, after.as_deref())?;
        let Some((last, _)) = batch.last() else { return Ok(all) };
        after = Some(last.clone());
        all.add(&batch);
    }
}

/// Converts and stores the next batch of rows. When none are left, it sets the shard to [`Format::ONE`] and returns
/// `None`.
pub fn convert_batch(rows: &mut dyn Rows) -> Result<Option<ConversionStats>, RowsError> {
    if Format::load(rows)? == Format::ONE {
        return Ok(None);
    }
    let after = read::<Bytes>(rows, &keys::CONVERSION)?;
    let converted = next_batch(rows, after.as_deref())?;
    let Some((last, _)) = converted.last() else {
        rows.delete(Table::State, keys::CONVERSION.clone());
        Format::ONE.store(rows);
        return Ok(None);
    };
    rows.put(Table::State, keys::CONVERSION.clone(), codec::encode(last));
    let mut batch = ConversionStats::default();
    batch.add(&converted);
    converted.into_iter().for_each(|(key, value)| rows.put(Table::State, key, value));
    Ok(Some(batch))
}

/// Returns the next batch of converted rows after the key `after`. The batch is empty when no rows are left.
fn next_batch(rows: &dyn ReadRows, after: Option<&[u8]>) -> Result<Vec<Row>, RowsError> {
    let first = after.and_then(|key| KINDS.iter().position(|kind| Kind::from_key(key) == Some(*kind))).unwrap_or(0);
    let mut converter = Converter { rows, chains: BTreeMap::new() };
    for &kind in &KINDS[first..] {
        let after = after.filter(|key| Kind::from_key(key) == Some(kind));
        let found = rows.scan(Table::State, &kind.prefix(), after, BATCH_ROWS)?;
        if !found.is_empty() {
            return found
                .into_iter()
                .map(|(key, value)| Ok((key.clone(), converter.convert_row(kind, &key, &value)?)))
                .collect();
        }
    }
    Ok(Vec::new())
}

struct Converter<'a> {
    rows: &'a dyn ReadRows,
    chains: BTreeMap<String, Option<Format1PolicyChain>>,
}

impl Converter<'_> {
    fn convert_row(&mut self, kind: Kind, key: &[u8], old: &[u8]) -> Result<Bytes, RowsError> {
        let converted = match kind {
            Kind::PolicyChain => codec::decode::<Format1PolicyChain>(old).and_then(|chain| chain.convert(key)),
            Kind::Due => Ok(codec::encode(&self.payload_bytes(key)?.unwrap_or(0))),
            Kind::Bucket => {
                let (policy, name) =
                    keys::parse_bucket(key).ok_or_else(|| corruption_error(Table::State, key, "no bucket"))?;
                let chain = self.load_policy_chain(policy)?;
                edit_encoded_value(old, |row| convert_bucket(row, chain, name))
            }
            Kind::Message => {
                // Append two fields to the message: its ordering key and the size of its payload.
                let payload_bytes = self.payload_bytes(key)?.map_or(Value::Nil, Value::from);
                edit_encoded_value(old, |row| append_fields(row, 7, [Value::Nil, payload_bytes]))
            }
            _ => edit_encoded_value(old, |row| convert_other_row(kind, row)),
        };
        converted.map_err(|error| corruption_error(Table::State, key, &error.to_string()))
    }

    fn load_policy_chain(&mut self, policy: &str) -> Result<Option<&Format1PolicyChain>, RowsError> {
        let chain = match self.chains.entry(policy.to_owned()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(entry) => entry.insert(read(self.rows, &keys::policy_chain(policy))?),
        };
        Ok(chain.as_ref())
    }

    /// Returns the payload size of the message that `key` refers to. The keys of messages and of due deliveries begin
    /// with the application's id, and end with the message's id.
    fn payload_bytes(&self, key: &[u8]) -> Result<Option<u32>, RowsError> {
        let message = keys::parse_trailing_id(key);
        let Some((app, message)) = keys::parse_ids(key).next().zip(message) else {
            return Err(corruption_error(Table::State, key, "it names no message"));
        };
        let payload = self.rows.get(Table::State, &keys::payload(AppId(app), MessageId(message)))?;
        Ok(payload.map(|payload| u32::try_from(payload.len()).unwrap_or(u32::MAX)))
    }
}

fn edit_encoded_value(old: &[u8], change: impl FnOnce(&mut Value) -> ConversionResult) -> ConversionResult<Bytes> {
    let mut row = parse(old)?;
    change(&mut row)?;
    Ok(to_bytes(&row))
}

fn convert_other_row(kind: Kind, row: &mut Value) -> ConversionResult {
    match kind {
        Kind::Endpoint => convert_endpoint(&mut struct_fields_mut(row, 7)?[1..]),
        // Append the endpoint's jobs, its number of queued messages, and the position that a consumer has committed.
        Kind::EndpointState => append_fields(row, 2, [Value::Array(Vec::new()), 0.into(), 0.into()]),
        // Append `asked_from`, `asked` and the delivery's position in an ordering queue.
        Kind::Delivery => append_fields(row, 4, [Value::Nil, 0.into(), Value::Nil]),
        // Insert the field `is_asked`.
        Kind::Attempt => struct_fields_mut(row, 3).map(|attempt| attempt.insert(2, false.into())),
        Kind::Request => match enum_variant_mut(&mut struct_fields_mut(row, 3)?[2]) {
            Some(("Endpoint", reply)) => {
                convert_endpoint_spec(&mut struct_fields_mut(&mut struct_fields_mut(reply, 2)?[0], 5)?[2])
            }
            Some(("EventType", reply)) => {
                convert_event_type_spec(&mut struct_fields_mut(&mut struct_fields_mut(reply, 2)?[0], 4)?[1])
            }
            // Append the message's ordering key field.
            Some(("Published", reply)) => append_fields(&mut struct_fields_mut(reply, 2)?[0], 7, [Value::Nil]),
            _ => Ok(()),
        },
        Kind::EventType => convert_event_type_spec(&mut struct_fields_mut(row, 3)?[0]),
        // The plain count of event types becomes a pair of the count and a revision.
        Kind::EventTypes if row.is_u64() => {
            *row = Value::Array(vec![row.clone(), 0.into()]);
            Ok(())
        }
        _ => Err(malformed_error("a row of another kind")),
    }
}

/// Converts a bucket: adds its advance, adds the capacity to its token state, and removes the epoch from its grants.
fn convert_bucket(row: &mut Value, chain: Option<&Format1PolicyChain>, key: &str) -> ConversionResult {
    let old = struct_fields_mut(row, 6)?;
    let burst = chain.map_or(1, |chain| chain.burst_at_revision(old[1].as_u64().unwrap_or(0), key));
    if let Some(("t", tokens)) = enum_variant_mut(&mut old[4]) {
        append_fields(tokens, 2, [burst.into()])?;
    }
    for grant in array_mut(&mut old[5])? {
        struct_fields_mut(grant, 6)?.remove(2);
    }
    append_fields(row, 6, [Value::Nil])
}

/// A policy with its latest revisions, as format 1 stored it.
#[derive(Deserialize)]
struct Format1PolicyChain {
    created_revision: u64,
    /// A summary of the revisions before `earlier`. It is ignored, because format 2 refills no tokens for a time whose
    /// limit it doesn't know.
    _past: IgnoredAny,
    newest: Format1Revision,
    earlier: Vec<Format1Revision>,
}

#[derive(Deserialize)]
struct Format1Revision {
    revision: u64,
    stamp: ShardTime,
    spec: PolicySpec,
}

impl Format1PolicyChain {
    fn revisions(&self) -> impl DoubleEndedIterator<Item = &Format1Revision> {
        self.earlier.iter().chain([&self.newest])
    }

    /// Returns the capacity that a key had at a revision. If the key had no limit then, returns its last capacity
    /// before that.
    fn burst_at_revision(&self, revision: u64, key: &str) -> u64 {
        let known = self.revisions().rev().filter(|link| link.revision <= revision);
        let burst = known.chain(self.revisions()).find_map(|link| match link.spec.counter_rule(key, None) {
            EffectiveRule::Limit(effective_limit) => Some(effective_limit.burst()),
            EffectiveRule::Deny | EffectiveRule::Exempt => None,
        });
        burst.unwrap_or(self.newest.spec.burst)
    }

    fn convert(&self, key: &[u8]) -> ConversionResult<Bytes> {
        let name = PolicyName::parse(str::from_utf8(&key[1..]).map_err(malformed_error)?).map_err(malformed_error)?;
        let mut chain: Option<PolicyChain> = None;
        for &Format1Revision { revision, stamp, ref spec } in self.revisions() {
            let policy = Policy {
                name: name.clone(),
                revision,
                created_revision: self.created_revision,
                spec: spec.clone(),
                placement: Placement::PolicyAndKey,
            };
            match &mut chain {
                Some(chain) => chain.push(&policy, stamp),
                None => chain = Some(PolicyChain::new(&policy, stamp)),
            }
        }
        Ok(codec::encode(&chain.expect("a chain has its newest link")))
    }
}
