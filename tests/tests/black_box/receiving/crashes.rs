//! Events survive an app that is down, and nodes that die.

use std::time::{Duration, Instant};

use futures::future::join_all;

use super::*;
use crate::{attempts::until_undisturbed, disturbances::Watch};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_the_app_down_for_a_minute_and_a_node_killed_the_app_gets_each_event_once() {
    const EVENTS: usize = 60;
    let (mut cluster, mut app) = (builder().start().await, Receiver::start().await);
    put_routes(&cluster, &app, json!([route("/hooks", json!({}))])).await.expect_status(201);
    app.stop().await;
    let (down_since, gates) = (Instant::now(), cluster.gates());
    let leader = cluster.leader_of_shard(cluster.shard_of_account("api/hooks")).await;
    let ids: BTreeSet<String> = (0..EVENTS).map(|number| format!("evt_{number}")).collect();
    let sending = join_all((0..).zip(&ids).map(async |(number, id)| {
        tokio::time::sleep(Duration::from_millis(20 * number)).await;
        let copies = gates.iter().map(async |gate| send(gate, "/hooks", SECRET, event(id)).await.expect_status(200));
        let answers = join_all(copies).await;
        let messages: BTreeSet<_> = answers.iter().map(|it| it.header("onceward-message-id").unwrap()).collect();
        assert_eq!(messages.len(), 1, "{id}");
    }));
    let killing = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        cluster.kill(leader);
        tokio::time::sleep(Duration::from_secs(3)).await;
        cluster.start(leader);
    };
    tokio::join!(sending, killing);
    let waiting = inbox(&cluster.api(1), "hooks").await;
    assert_eq!([&waiting["stored"], &waiting["waiting"]], [EVENTS; 2]);

    tokio::time::sleep_until((down_since + Duration::from_secs(60)).into()).await;
    let term = cluster.term(cluster.shard_of_account("api/hooks")).await;
    app.listen().await;
    until("no event waits", 2 * WAIT_MAX, async || inbox(&cluster.api(1), "hooks").await["waiting"] == 0).await;
    let got = app.deliveries("/hooks");
    assert_eq!(got.iter().map(id_of).collect::<BTreeSet<_>>(), ids);
    // Only an election could have cut an attempt off since the app is back.
    assert!(got.len() == EVENTS || cluster.term(cluster.shard_of_account("api/hooks")).await != term, "{}", got.len());
    cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn receiving_gate_waits_out_an_election_and_retries_an_interrupted_delivery() {
    let (mut cluster, app) = (builder().start().await, Receiver::start().await);
    put_routes(&cluster, &app, json!([route("/hooks", json!({})), route("/slow", json!({}))])).await.expect_status(201);
    until_undisturbed("an event during an election", async |number| {
        cluster.wait_all_ready().await;
        let leader = cluster.leader_of_shard(cluster.shard_of_account("api/hooks")).await;
        let watch = Watch::despite_loss_of(leader, &cluster.apis()).await;
        cluster.kill(leader);
        let answer =
            try_send(&cluster.gates()[usize::from(leader) % 3], "/hooks", SECRET, event(&number.to_string())).await;
        cluster.start(leader);
        watch.judge(same(answer.unwrap().status, 200)).await
    })
    .await;

    app.script("/slow", [Behaviour::Hang, Behaviour::Answer(200)]);
    send(&cluster.gates()[0], "/slow", SECRET, event("evt_1")).await.expect_status(200);
    app.wait("/slow", 1, WAIT_MAX).await;
    cluster.kill_all();
    cluster.start_all();
    let got = app.wait("/slow", 2, WAIT_MAX).await;
    assert_eq!(got[0].header("onceward-message-id"), got[1].header("onceward-message-id"));

    cluster.wait_all_ready().await;
    cluster.kill_together(&[2, 3]);
    let alone = try_send(&cluster.gates()[0], "/hooks", SECRET, event("evt_2")).await.unwrap();
    assert!(matches!(alone.status, 503 | 504), "{alone:?}");
}
