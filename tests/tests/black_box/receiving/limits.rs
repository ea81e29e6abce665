//! Tests of receiving routes: body sizes, rates, concurrency, order, and floods.

use std::time::{Duration, Instant};

use futures::future::join_all;
use tokio::{
    io::AsyncWriteExt,
    net::{TcpSocket, TcpStream},
};

use super::*;

const BYTES_MAX: usize = 3 << 20;

fn noise(bytes: usize, seed: u8) -> Vec<u8> {
    (0..bytes).map(|at| (at % 251) as u8 ^ seed).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_bytes_up_to_3_mib_arrive_and_a_larger_body_gets_413_and_a_metric() {
    let (mut cluster, app) = (builder().start().await, Receiver::start().await);
    put_routes(&cluster, &app, json!([route("/hooks", json!({ "ordering_key": "all" }))])).await.expect_status(201);
    let bodies = [noise(BYTES_MAX, 0), vec![b'"'; BYTES_MAX], b"To=%2B1&id=a+b%2F".to_vec(), Vec::new()];
    for (gate, body) in cluster.gates().iter().cycle().zip(&bodies) {
        send(gate, "/hooks", SECRET, body.clone()).await.expect_status(200);
    }
    // Without an event id, a duplicate is recognized by its bytes.
    assert_eq!(
        send(&cluster.gates()[1], "/hooks", SECRET, bodies[0].clone()).await.header("onceward-duplicate"),
        Some("true")
    );
    until("no event waits", WAIT_MAX, async || inbox(&cluster.api(1), "hooks").await["waiting"] == 0).await;
    let mut got: Vec<Vec<u8>> = app.deliveries("/hooks").into_iter().map(|it| it.body).collect();
    got.dedup();
    assert!(got == bodies);
    let id = inbox(&cluster.api(1), "hooks").await["app_id"].clone();
    for api in cluster.apis() {
        let page = read(&api, &format!("/api/v1/app/{}/msg", id.as_str().unwrap())).await;
        assert_eq!(page["data"][2]["payload"]["text"].as_str().unwrap().len(), BYTES_MAX);
    }

    let (api, too_large) = (cluster.api(1), "onceward_received_too_large_total");
    assert_eq!(api.metric(too_large).await, 0.0);
    let refused = send(&cluster.gates()[0], "/hooks", SECRET, noise(BYTES_MAX + 1, 0)).await.expect_status(413);
    assert!(refused.body.contains("3145728 bytes"), "{refused:?}");
    assert!(api.metric(too_large).await >= 1.0);
    cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn route_sets_rate_concurrency_and_order_and_edits_apply_to_waiting_events() {
    let (cluster, app) = (builder().start().await, Receiver::start().await);
    let gate = &cluster.gates()[0];
    let routes = |paced: Value| {
        let ordered = route("/ordered", json!({ "ordering_key": "{body.data.customer}" }));
        json!([route("/paced", paced), route("/narrow", json!({ "concurrency": 2 })), ordered])
    };
    put_routes(&cluster, &app, routes(json!({ "rate_limit": 1 }))).await.expect_status(201);
    let (began, takes) = (Instant::now(), Duration::from_millis(200));
    app.behave("/narrow", Behaviour::Slow(takes, 200));
    for (path, count) in [("/paced", 300), ("/narrow", 12)] {
        join_all((0..count).map(|number| send(gate, path, SECRET, event(&number.to_string())))).await;
    }
    let narrow = app.wait("/narrow", 12, WAIT_MAX).await;
    assert!(narrow.windows(3).all(|three| three[2].at - three[0].at >= takes), "three attempts ran at once");
    assert!(app.count("/paced") as u64 <= began.elapsed().as_secs() + 2);
    put_routes(&cluster, &app, routes(json!({}))).await.expect_status(200);
    app.wait("/paced", 300, WAIT_MAX).await;

    app.script("/ordered", [Behaviour::Answer(500), Behaviour::Answer(200)]);
    for (id, customer) in [("a1", "ann"), ("a2", "ann"), ("b1", "bob"), ("a3", "ann")] {
        let body = json!({ "id": id, "data": { "customer": customer } }).to_string();
        send(gate, "/ordered", SECRET, body.into()).await.expect_status(200);
        app.wait("/ordered", 1, WAIT_MAX).await;
    }
    let got = app.wait("/ordered", 5, WAIT_MAX).await;
    assert_eq!(got.iter().map(id_of).filter(|id| id.starts_with('a')).collect::<Vec<_>>(), ["a1", "a1", "a2", "a3"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forged_events_that_never_end_yield_to_a_signed_one_of_their_route() {
    let (cluster, app) = (builder().nodes(1).data_shards(1).with_memory_limit().start().await, Receiver::start().await);
    let gate = &cluster.gates()[0];
    put_routes(&cluster, &app, json!([route("/hooks", json!({}))])).await.expect_status(201);
    let head = "POST /hooks HTTP/1.1\r\nhost: a\r\nstripe-signature: t=1,v1=00\r\ncontent-length: 2796000\r\n\r\n";
    let mut forgers = Vec::new();
    // Together they just fit into the route's share of the budget.
    for host in 2..8 {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, host], 0).into()).unwrap();
        let mut forger = socket.connect(gate.url.trim_start_matches("http://").parse().unwrap()).await.unwrap();
        forger.write_all(&[head.as_bytes(), &noise(2_795_000, 0)].concat()).await.unwrap();
        forgers.push(forger);
    }
    for number in 0..5 {
        try_send(gate, "/hooks", SECRET, noise(1 << 20, number)).await.unwrap().expect_status(200);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flooded_route_with_a_hanging_app_does_not_delay_other_routes() {
    let builder = builder().data_shards(1).set("http.max_buffered_bytes", 16 << 20);
    let (cluster, app) = (builder.start().await, Receiver::start().await);
    let gate = &cluster.gates()[0];
    put_routes(&cluster, &app, json!([route("/flooded", json!({})), route("/quiet", json!({}))]))
        .await
        .expect_status(201);
    app.behave("/flooded", Behaviour::Hang);
    join_all((0..500).map(|number| try_send(gate, "/flooded", SECRET, event(&number.to_string())))).await;

    attempt("a large event beside forged ones that never end", &cluster.apis(), async |number| {
        let head = format!(
            "POST /flooded HTTP/1.1\r\nhost: a\r\nstripe-signature: t=1,v1=00\r\ncontent-length: {BYTES_MAX}\r\n\r\n"
        );
        let mut forgers = Vec::new();
        for _ in 0..40 {
            let mut forger = TcpStream::connect(gate.url.trim_start_matches("http://")).await.unwrap();
            // The gate closes the connections whose bodies it has no buffer space for.
            let _ = forger.write_all(&[head.as_bytes(), &noise(1 << 20, 0)].concat()).await;
            forgers.push(forger);
        }
        same(try_send(gate, "/quiet", SECRET, noise(BYTES_MAX, number as u8)).await.unwrap().status, 200)
    })
    .await;
    app.wait("/quiet", 1, WAIT_MAX).await;
    assert!(inbox(&cluster.api(1), "flooded").await["waiting"].as_u64().unwrap() > 100);
}
