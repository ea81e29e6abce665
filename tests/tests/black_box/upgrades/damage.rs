//! Tests of damage to the directories of format 5, which keeps even large responses in table files.

use std::fs;

use super::fixture::ReleaseFixture;
use crate::damage::{assert_paid, damage_rows};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recover_takes_each_row_of_format_5_from_a_replica_that_can_read_it() {
    require!("faketime");
    let mut stored = ReleaseFixture::unpack("cases/format-5-responses-in-tables");
    let cluster = &mut stored.cluster;
    let mut arguments = String::new();
    for node in cluster.ids() {
        damage_rows(cluster.node(node), 10 + 20 * usize::from(node));
        let damaged = cluster.dir().join(format!("damaged-{node}"));
        fs::rename(&cluster.node(node).data_dir, &damaged).unwrap();
        arguments += &format!(" --from {}", damaged.display());
    }
    // The recovery runs before the node's own command, so that it has the node's settings and its wall clock.
    let id = &stored.expected.cluster_id;
    let script = format!(r#""$1" recover --confirm {id} --doubt-unknown-keys=false{arguments} "$3" "$4" && exec "$@""#);
    cluster.node(1).set_command_prefix(["sh", "-c", &script, "sh"].map(str::to_owned).to_vec());
    cluster.start_all();
    cluster.wait_all_ready().await;
    assert_paid(&cluster.api(1), 0..40).await;
}
