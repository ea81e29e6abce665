//! Golden tests for the encodings that format 7 adds for nodes that heal themselves.

use onceward_core::{cluster::Manifest, codec::keys, command::Command, format::Format, system::SystemCommand};

use super::{assert_golden, bytes_of, entry};
use crate::{kit::Shard, system::permit};

#[test]
fn format_7_has_permits_to_heal() {
    let (mut shard, node) = (Shard::system(), entry());
    let manifest = Manifest { cluster_id: 1, data_shards: 1, nodes: vec![entry()], format: Format::SEVEN };
    shard.apply(SystemCommand::RecordManifest { manifest }.into());
    let grant = Command::from(permit(node.id.0, node.incarnation, 99));
    let mut lines = vec![("GrantPermit".to_owned(), bytes_of(&grant))];
    let admit =
        SystemCommand::AdmitReplacement { entry: onceward_core::cluster::NodeEntry { incarnation: 99, ..entry() } };
    for command in [grant, admit.into()] {
        shard.apply(command);
        lines.push(("NodeRecord".to_owned(), shard.rows.state[&keys::node(node.id)].clone()));
    }
    assert_golden("format-7/healing.hex", &lines);
}
