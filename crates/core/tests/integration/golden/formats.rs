//! Tests that the golden files of format 1 can be converted, and golden tests for the encodings that format 3 adds.

use bytes::Bytes;
use onceward_core::{
    cluster::{Manifest, ShardId},
    codec::{self, keys, keys::Kind},
    command::{Command, EntryBatch, Reply},
    format::{Format, RaiseFormat},
    gates::{CostSource, GateOptions, HostHeader, KeyTemplate, LimitOptions, RouteTimeouts},
    limits::{Bucket, PolicyChain},
    query::{self, Answer, Query},
    replay::conversion::{convert_batch, convert_entry, dry_run_conversion},
    system::SystemCommand,
    time::ShardTime,
    webhooks::{
        DeliveryVerdict, EndpointRef, JobSelection, MessageRef, Reencrypt, Resend, SealedSecret, SecretPurpose,
        SecretReplacement, SecretsPage, WebhookAction, WebhookRefusal, WebhookReply,
    },
};

use super::{assert_golden, bytes_of, bytes_of_hex};
use crate::kit::{MemoryRows, Shard, webhooks::*};

fn lines(file: &str) -> Vec<(String, Bytes)> {
    let text = std::fs::read_to_string(format!("tests/golden/{file}")).unwrap();
    let line = |line: &str| line.rsplit_once(' ').map(|(name, hex)| (name.to_owned(), bytes_of_hex(hex))).unwrap();
    text.lines().map(line).collect()
}

fn rows(file: &str) -> MemoryRows {
    let state = |(name, value): (String, Bytes)| Some((bytes_of_hex(name.strip_prefix("state ")?), value));
    MemoryRows { state: lines(file).into_iter().filter_map(state).collect(), ..MemoryRows::default() }
}

fn confidential(rows: &MemoryRows) -> SecretsPage {
    query::answer(ShardId(1), rows, &Query::Secrets { after: None }).unwrap().try_into().unwrap()
}

#[test]
fn every_command_of_format_1_converts_and_only_a_peek_is_dropped() {
    let commands: Vec<_> =
        lines("format-1/log.hex").into_iter().filter(|(name, _)| name.starts_with("Command")).collect();
    assert_eq!(commands.len(), 44);
    for (name, command) in commands {
        // These bytes are the version, an array of two, the stamp 5, and an array of one command.
        let entry = Bytes::from([&[1, 0x92, 5, 0x91], &command[1..]].concat());
        let converted = convert_entry(&entry).unwrap_or_else(|error| panic!("{name}: {error}"));
        let batch: EntryBatch = codec::decode(&converted).unwrap();
        let is_peek = command.windows(4).any(|bytes| bytes == b"Peek");
        assert_eq!((batch.stamp, batch.term, batch.commands.len()), (ShardTime(5), 0, usize::from(!is_peek)), "{name}");
        assert_eq!(convert_entry(&converted), Ok(converted), "{name} is converted once");
    }
}

#[test]
fn format_1_row_conversion_resumes_wherever_it_stopped() {
    for file in ["data_shard_rows.hex", "webhook_rows.hex", "webhook_system_rows.hex"] {
        let mut converted = rows(&format!("format-1/{file}"));
        let (before, mut left) = (converted.state.len(), dry_run_conversion(&converted).unwrap().rows);
        assert!(left > 0);
        while let Some(batch) = convert_batch(&mut converted).unwrap() {
            left -= batch.rows;
            assert_eq!(dry_run_conversion(&converted).unwrap().rows, left);
        }
        assert_eq!((left, converted.state.len()), (0, before + 1));
        assert_eq!(Format::load(&converted).unwrap(), Format::ONE);
        assert_eq!(convert_batch(&mut converted).unwrap(), None);
        for (key, value) in &converted.state {
            match Kind::from_key(key) {
                Some(Kind::Bucket) => assert_eq!(codec::encode(&codec::decode::<Bucket>(value).unwrap()), value),
                Some(Kind::PolicyChain) => {
                    assert_eq!(codec::encode(&codec::decode::<PolicyChain>(value).unwrap()), value)
                }
                _ => {}
            }
        }
        assert_eq!(confidential(&converted).endpoints.is_empty(), file == "data_shard_rows.hex");
        assert!(dry_run_conversion(&rows(file)).is_err(), "{file} of format 2 is not mistaken for format 1");
    }
}

#[test]
fn converted_entry_generates_the_same_ids_as_format_1() {
    // Format 1 had no event about a new endpoint. Such an event would take the next id of its entry.
    let message_id = |operational_endpoints: usize, format: Option<Format>| {
        let mut shard = Shard::with_acme();
        shard.copy_operational(1, operational_ids(operational_endpoints).into_iter().map(operational).collect());
        shard.rows.state.extend(format.map(|format| (keys::FORMAT.clone(), codec::encode(&format))));
        let actions = [creating(acme(), None, catch_all_endpoint()), publishing(message("{}"))];
        let commands = actions.map(|action| shard.webhook(action).into());
        match shard.apply_all(commands.into()).pop() {
            Some(Reply::Webhook(reply)) => match *reply {
                WebhookReply::Published { message, .. } => message.id,
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    };
    assert_ne!(message_id(1, None), message_id(0, None));
    assert_eq!(message_id(1, Some(Format::ONE)), message_id(0, None));
}

#[test]
fn entry_converted_from_format_1_may_disable_an_endpoint_on_any_failed_attempt() {
    for (term, is_disabled) in [(0, true), (1, false)] {
        let mut shard = Shard::with_acme();
        let (endpoint, message) = (shard.endpoint(catch_all_endpoint()), shard.publish(message("{}")));
        shard.rows.state.insert(keys::FORMAT.clone(), codec::encode(&Format::ONE));
        shard.term = term;
        let mut failed = shard.recording(vec![outcome(endpoint, message, 0, DeliveryVerdict::Retry { after_us: 1 })]);
        failed.disable_after_us = 0;
        shard.apply(failed.into());
        assert_eq!(shard.view_of(endpoint).spec.disabled, is_disabled);
    }
}

#[test]
fn values_are_reencrypted_only_at_format_3_and_only_if_they_are_unchanged() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let old = shard.secrets_of(endpoint)[0].key().clone();
    let new = SealedSecret::Encrypted { key: 2, nonce: [3; 24], text: vec![4; old.value_len() + 16].into() };
    let replacement = SecretReplacement { purpose: SecretPurpose::Signing, old, new: new.clone() };
    let reencrypt = Command::from(Reencrypt { endpoints: vec![(endpoint, vec![replacement])], gate: None });
    let raise = |to| Command::from(RaiseFormat { to });

    assert_eq!(shard.apply(reencrypt.clone()), Reply::Reencrypt(None));
    assert_eq!(shard.apply(raise(Format::THREE)), Reply::RaiseFormat(Format::THREE));
    assert_eq!(shard.apply(raise(Format::TWO)), Reply::RaiseFormat(Format::THREE));
    assert_eq!(shard.apply(reencrypt.clone()), Reply::Reencrypt(Some(1)));
    assert_eq!(shard.secrets_of(endpoint)[0].key(), &new);
    assert_eq!(shard.apply(reencrypt.clone()), Reply::Reencrypt(Some(0)));

    let manifest = Manifest { cluster_id: 1, data_shards: 8, nodes: Vec::new(), format: Format::THREE };
    let added = [
        ("format-key", keys::FORMAT.clone()),
        ("format-row", shard.rows.state[&keys::FORMAT].clone()),
        ("manifest", bytes_of(&manifest)),
        ("raise-format", bytes_of(&raise(Format::THREE))),
        ("raised", bytes_of(&Reply::RaiseFormat(Format::THREE))),
        ("reencrypt", bytes_of(&reencrypt)),
        ("reencrypted", bytes_of(&Reply::Reencrypt(Some(1)))),
        ("confidential", bytes_of(&Query::Secrets { after: Some(endpoint) })),
        ("confidential-page", bytes_of(&Answer::Secrets(confidential(&shard.rows)))),
    ];
    assert_golden("format-3/added.hex", &added.map(|(name, bytes)| (name.to_owned(), bytes)));
}

#[test]
fn layout_is_stored_only_on_top_of_the_previous_revision() {
    use onceward_core::{
        cluster::{NodeEntry, NodeId, ShardId},
        layout::{Layout, ReplicaMove},
        query,
        system::{SystemCommand, SystemReply},
    };
    let manifest = Manifest { cluster_id: 1, data_shards: 1, nodes: vec![super::entry()], format: Format::THREE };
    let mut layout = Layout::restored(&manifest, 3, [(NodeId(9), "c:4101".to_owned())].into());
    layout.admit_node(NodeEntry { id: NodeId(8), ..super::entry() }, "b".to_owned());
    layout.begin_move(ReplicaMove { shard: ShardId(1), from: Some(super::entry().id), to: Some(NodeId(8)) });
    let put = Command::System(SystemCommand::PutLayout(Box::new(layout)));
    let mut shard = Shard::system();
    let replies = [true, false].map(|is_put| Reply::System(SystemReply::LayoutPut(is_put)));
    assert_eq!([shard.apply(put.clone()), shard.apply(put.clone())], replies);
    let answer = query::answer(ShardId::SYSTEM, &shard.rows, &Query::Layout).unwrap();
    assert!(matches!(&answer, Answer::Layout(Some(_), registry) if registry.len() == 2), "{answer:?}");
    let added = [
        ("key", keys::LAYOUT.clone()),
        ("row", shard.rows.state[&keys::LAYOUT].clone()),
        ("put", bytes_of(&put)),
        ("was-put", bytes_of(&replies[0])),
        ("query", bytes_of(&Query::Layout)),
        ("answer", bytes_of(&answer)),
    ];
    assert_golden("format-3/layout.hex", &added.map(|(name, bytes)| (name.to_owned(), bytes)));
}

#[test]
fn check_result_has_more_after_only_from_format_3() {
    let mut shard = Shard::with("1/s", 5);
    assert_eq!(shard.check(2).more_after_us, None);
    shard.apply(RaiseFormat { to: Format::THREE }.into());
    let result = shard.check(2);
    assert_eq!((result.more_after_us, result.reset_after_us), (Some(1_000_000), 4_000_000));
    assert_golden("format-3/limits.hex", &[("item-result".to_owned(), bytes_of(&result))]);
}

#[test]
fn format_3_adds_fields_to_deliveries_jobs_and_refusals() {
    let mut shard = Shard::with_acme();
    shard.upgrade_to_format_3();
    let (endpoint, id) = (shard.endpoint(catch_all_endpoint()), shard.publish(message("{}")));
    let (message, named) = (MessageRef::Id(id), EndpointRef::Id(endpoint.endpoint));
    shard.act(WebhookAction::Resend(Resend { app: acme(), message, endpoint: named }));
    let resent = shard.rows.state[&keys::delivery(endpoint, id)].clone();
    let added = [
        ("resent-delivery-row", resent),
        ("chosen", bytes_of(&JobSelection::Chosen { succeeded: Some(false), status_code_class: Some(5) })),
        ("two-credentials", bytes_of(&WebhookRefusal::TwoCredentials)),
        ("not-risen", bytes_of(&WebhookRefusal::FormatTooOld)),
    ];
    assert_golden("format-3/webhooks.hex", &added.map(|(name, bytes)| (name.to_owned(), bytes)));
}

#[test]
fn format_3_adds_options_to_gates_and_routes() {
    let SystemCommand::PutGate { mut spec, .. } = crate::gates::put("shop", "example.com") else { panic!() };
    spec.options = GateOptions {
        further_upstreams: vec!["http://127.0.0.1:8081".into()],
        host_header: HostHeader::Upstream,
        ..GateOptions::default()
    };
    spec.routes[0].timeouts =
        RouteTimeouts { response_ms: Some(65_000), connect_ms: None, idle_ms: Some(100), read_on_ms: None };
    let mut limit = spec.routes[0].limits[0].clone();
    let plan = KeyTemplate::parse("{claim.plan}").ok();
    limit.options =
        LimitOptions { plan, settle: Some(CostSource::Header), counts: vec![401, 403], ..LimitOptions::default() };
    let added =
        [("gate-spec", bytes_of(&spec)), ("limit", bytes_of(&limit)), ("cost-sources", bytes_of(&CostSource::ALL))];
    assert_golden("format-3/gates.hex", &added.map(|(name, bytes)| (name.to_owned(), bytes)));
}
