//! Tests of slots and estimates at a gate: what a call costs for each way that it can end, and that its slot is always
//! freed.

use onceward_tests::client::{applied_indexes, metric};
use serde_json::json;

use super::{
    WAIT_MAX, cluster,
    paid::{ESTIMATE, MeteredGate, relay, usage, used},
    run_cases,
    site::{ANN, Case, GateCluster, cases, keyed, limited, merged},
    upstream::dead,
    wire::{LAST_CHUNK, chunk, head, response, stream_head},
};
use crate::{
    attempts::{attempt, is_limited, same, strict, until_undisturbed},
    disturbances::{Disturbed, Watch},
    plenty, until,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slot_is_freed_and_estimate_settled_however_a_request_through_a_gate_ends() {
    let mut site = GateCluster::start(cluster().set("gates.stop_timeout_ms", 100)).await;
    run_cases(&site, &[cases, super::plans::cases, super::usage::cases]).await;
    plain_rate_checks_at_a_gate_skip_the_log(&site).await;
    until_undisturbed("an unknown outcome", async |number| {
        lease_of_a_timed_out_check_is_released(&mut site, number).await
    })
    .await;
    until_undisturbed("nodes end", async |number| {
        leases_of_killed_and_stopped_nodes_end_while_others_are_renewed(&mut site, number).await
    })
    .await;
}

fn cases(site: &GateCluster) -> Vec<Case<'_>> {
    cases![site:
        call_is_settled_before_the_client_sees_the_end_of_the_response,
        response_without_a_usable_cost_is_charged_the_estimate,
        a_call_that_is_cut_short_costs_the_estimate_or_more,
        call_that_never_reached_the_upstream_costs_nothing,
        idempotent_call_continues_after_a_client_disconnect_and_is_charged_once,
        a_websocket_keeps_its_slot_until_it_closes,
        only_the_statuses_in_counts_cost_something,
        forward_auth_cannot_take_leases,
        a_client_cannot_guess_the_id_of_its_lease,
    ]
}

async fn a_client_cannot_guess_the_id_of_its_lease(site: &GateCluster) {
    attempt("guesses", &site.cluster.apis(), async |number| {
        let paid = MeteredGate::new(site, format!("guess-{number}"), json!({}), json!({})).await;
        let api = site.cluster.api(3);
        let next_id =
            async || u128::from_str_radix(api.get("/livez").await.header("x-request-id").unwrap(), 16).unwrap();
        let before = next_id().await;
        let _call = paid.stream(3, &[]).await?;
        for guess in before..=next_id().await {
            let checks = json!([{"policy": paid.tokens, "key": "ann", "cost": 0}]);
            let free = json!({"request_id": format!("{guess:032x}"), "checks": checks});
            same(api.try_json("POST", "/v1/limits/settle", &free).await.unwrap().status, 404)?;
        }
        same(paid.state().await?, [1, 0, ESTIMATE])
    })
    .await;
}

async fn call_is_settled_before_the_client_sees_the_end_of_the_response(site: &GateCluster) {
    attempt("in turn", &site.cluster.apis(), async |number| {
        let paid = MeteredGate::new(site, format!("turn-{number}"), json!({}), json!({})).await;
        let large = format!(r#"{{"text":"{}","usage":{{"total_tokens":7}}}}"#, "a".repeat(3 << 20));
        let chunked = stream_head(200, "application/json", &[]) + &chunk(&used(7)) + LAST_CHUNK;
        let answers = [response(200, &[], &used(7)), response(200, &[], &large), chunked];
        for (node, answer) in (1..).zip(answers) {
            same(paid.call(node, &["accept-encoding: gzip"], answer).await.status(), 200)?;
            paid.is_settled(7 * node as u64).await?;
        }
        paid.gate.upstream.last("/call").expect_header("accept-encoding", "identity");

        let (mut client, mut api) = paid.stream(1, &[]).await?;
        relay(&mut api, &mut client, &used(9)).await;
        let refused = paid.call(2, &[], String::new()).await;
        is_limited(refused.status())?;
        same(paid.state().await?, [1, 21, ESTIMATE])?;
        // The body is still open.
        relay(&mut api, &mut client, "[DONE]").await;
        paid.is_settled(30).await?;

        let paid =
            MeteredGate::new(site, format!("turn-header-{number}"), json!({"settle": "header"}), json!({})).await;
        for (total, body) in [(250, ""), (500, "text")] {
            let answer = paid.call(1, &["accept-encoding: gzip"], response(200, &["onceward-cost: 250"], body)).await;
            same(answer.expect_header("onceward-cost", "").status(), 200)?;
            paid.is_settled(total).await?;
        }
        paid.gate.upstream.last("/call").expect_header("accept-encoding", "gzip");
        Ok(())
    })
    .await;
}

async fn response_without_a_usable_cost_is_charged_the_estimate(site: &GateCluster) {
    // No other case has responses with a missing or invalid cost.
    let counted = async || {
        let text = site.cluster.api(1).get("/metrics").await.body;
        ["missing", "invalid"].map(|why| metric(&text, &format!("onceward_gate_costs_total{{outcome=\"{why}\"}}")))
    };
    attempt("no cost", &site.cluster.apis(), async |number| {
        let before = counted().await;
        let bodies = ["{}", "<html>", &used(-5), &used(u64::MAX)].map(|body| response(200, &[], body));
        let headers = [&[][..], &["x: y"], &["onceward-cost: -5"], &["onceward-cost: 1", "onceward-cost: 2"]];
        for (source, answers) in [("openai", bodies), ("header", headers.map(|headers| response(200, headers, "")))] {
            let paid =
                MeteredGate::new(site, format!("none-{source}-{number}"), json!({"settle": source}), json!({})).await;
            for answer in answers {
                same(paid.call(1, &[], answer).await.status(), 200)?;
            }
            paid.is_settled(4 * ESTIMATE).await?;
        }
        same(counted().await, before.map(|count| count + 4.0))
    })
    .await;
}

async fn a_call_that_is_cut_short_costs_the_estimate_or_more(site: &GateCluster) {
    attempt("cut short", &site.cluster.apis(), async |number| {
        // A call without a status counts, whatever `counts` says.
        let paid =
            MeteredGate::new(site, format!("cut-{number}"), json!({"counts": [200]}), json!({"read_on_ms": 300})).await;
        let (client, _api) = paid.open(1, &[]).await?;
        drop(client);
        paid.settles(ESTIMATE).await?;
        for (seen, total) in [(5, 2 * ESTIMATE), (300, 2 * ESTIMATE + 300)] {
            let (mut client, mut api) = paid.stream(1, &[]).await?;
            relay(&mut api, &mut client, &used(seen)).await;
            drop(client);
            paid.settles(total).await?;
        }
        let (mut client, api) = paid.stream(1, &[]).await?;
        drop(api);
        assert!(client.chunks().await.is_err());
        paid.is_settled(3 * ESTIMATE + 300).await?;

        let timeouts = json!({"timeout_ms": 500, "idle_timeout_ms": 500});
        let paid = MeteredGate::new(site, format!("silent-{number}"), json!({}), timeouts).await;
        let (mut client, _api) = paid.open(1, &[]).await?;
        client.message().await.unwrap().expect_status(504);
        paid.is_settled(ESTIMATE).await?;
        let (mut client, _api) = paid.stream(1, &[]).await?;
        assert!(client.chunks().await.is_err());
        paid.is_settled(2 * ESTIMATE).await
    })
    .await;
}

async fn call_that_never_reached_the_upstream_costs_nothing(site: &GateCluster) {
    attempt("never sent", &site.cluster.apis(), async |number| {
        let paid = MeteredGate::new(site, format!("unsent-{number}"), json!({}), keyed("/**")).await;
        let routes = paid.gate.api.get(&format!("/v1/gates/{}", paid.gate.name)).await.json()["routes"].take();
        paid.gate.settle(json!({"upstream": dead(), "routes": routes})).await;
        let key = paid.gate.key("a");
        for (headers, status) in [(&[ANN][..], 503), (&[ANN, &key], 503), (&[ANN, &key, &key], 400)] {
            let answer = paid.call(1, headers, String::new()).await;
            // These headers show that the limits have admitted it.
            same((answer.status(), answer.header("ratelimit-remaining").as_str()), (status, "0"))?;
            paid.is_settled(0).await?;
        }
        Ok(())
    })
    .await;
}

async fn idempotent_call_continues_after_a_client_disconnect_and_is_charged_once(site: &GateCluster) {
    attempt("keyed", &site.cluster.apis(), async |number| {
        let route = merged(keyed("/**"), json!({"methods": ["GET", "POST"]}));
        let paid = MeteredGate::new(site, format!("keyed-{number}"), json!({}), route).await;
        let headers = [ANN, &paid.gate.key("stream")];
        let (client, mut api) = paid.stream(1, &headers).await?;
        drop(client);
        // This request gives the node time to notice that the client is gone.
        is_limited(paid.call(1, &[ANN], String::new()).await.status())?;
        same(paid.state().await?, [1, 0, ESTIMATE])?;
        let event = format!("data: {}\n\n", used(7));
        api.write(&(chunk(&event) + LAST_CHUNK)).await;
        paid.settles(7).await?;
        same(paid.gate.retry("GET /held", &headers, "").await.text(), event.as_str())?;
        paid.is_settled(7).await?;

        for _ in 0..2 {
            same(paid.call(1, &[ANN, &paid.gate.key("whole")], response(200, &[], &used(9))).await.status(), 200)?;
            paid.is_settled(16).await?;
        }
        Ok(())
    })
    .await;
}

async fn a_websocket_keeps_its_slot_until_it_closes(site: &GateCluster) {
    attempt("websocket", &site.cluster.apis(), async |number| {
        let paid = MeteredGate::new(site, format!("socket-{number}"), json!({"settle": "header"}), json!({})).await;
        let upgrade = ["connection: upgrade", "upgrade: websocket", "onceward-cost: 7"];
        let (mut client, mut api) = paid.open(1, &upgrade).await?;
        api.write(&head("HTTP/1.1 101 Switching Protocols", &upgrade)).await;
        client.head().await.unwrap().expect_status(101);
        relay(&mut api, &mut client, "through the tunnel").await;
        is_limited(paid.call(2, &[], String::new()).await.status())?;
        drop((client, api));
        paid.settles(7).await
    })
    .await;
}

async fn only_the_statuses_in_counts_cost_something(site: &GateCluster) {
    attempt("counts", &site.cluster.apis(), async |number| {
        let name = format!("login-{number}");
        site.cluster.api(1).put_policy_until_in_force(&name, crate::fixed(3)).await;
        let gate = site.draft(&name).await;
        // Both limits have the same bucket, so they share a lease. The second one's `counts` lists no status that
        // occurs.
        let limit = |counts: &[u16]| json!({"policy": name, "key": "ann", "counts": counts});
        let twice = json!({"path": "/twice", "limits": [limit(&[401]), limit(&[418])]});
        gate.settle(json!({"routes": [twice, {"path": "/**", "limits": [limit(&[401, 403])]}]})).await;
        let login = async |path: &str, status| {
            gate.upstream.answer(path, response(status, &[], "text"));
            same(gate.send(&format!("POST {path}"), &[], "").await.status(), status)?;
            Ok::<_, String>(usage(&gate.api, &name).await?["remaining"].as_u64().unwrap())
        };
        for (path, status, left) in [("/a", 200, 3), ("/twice", 401, 2), ("/a", 200, 2), ("/a", 403, 1), ("/a", 500, 1)]
        {
            same(login(path, status).await?, left)?;
        }
        // The token is reserved before the call, so a concurrent login attempt finds none.
        let paid = MeteredGate { gate, slots: name.clone(), tokens: name };
        let (mut client, mut api) = paid.open(1, &[]).await?;
        is_limited(paid.call(2, &[], response(200, &[], "")).await.status())?;
        api.write(&stream_head(200, "text/html", &[])).await;
        client.head().await.unwrap();
        same(paid.call(2, &[], response(200, &[], "")).await.status(), 200)
    })
    .await;
}

async fn forward_auth_cannot_take_leases(site: &GateCluster) {
    attempt("forward-auth", &site.cluster.apis(), async |number| {
        let paid = MeteredGate::new(site, format!("asking-{number}"), json!({}), json!({})).await;
        let counts = json!({"path": "/counts", "limits": [{"policy": paid.tokens, "key": "ann", "counts": [401]}]});
        let settle = json!({"path": "/settle", "limits": [{"policy": paid.tokens, "key": "ann", "settle": "header"}]});
        paid.gate.settle(json!({"routes": [counts, settle, limited("/slots", &paid.slots, "ann")]})).await;
        for (path, words) in [("counts", "with counts"), ("settle", "with settle"), ("slots", paid.slots.as_str())] {
            let answer = paid.gate.forward_auth("caddy", &format!("GET /{path}"), &[]).await;
            same(answer.status(), 400)?;
            assert!(answer.text().contains(words) && answer.text().contains("pass through the gate"), "{answer:?}");
        }
        paid.is_settled(0).await
    })
    .await;
}

/// The policy was a concurrency limit before, which the gate must forget.
async fn plain_rate_checks_at_a_gate_skip_the_log(site: &GateCluster) {
    const REQUESTS: u64 = 200;
    let gate = site.draft("plain").await;
    gate.api.put_policy_until_in_force("plenty", strict(json!({"algorithm": "concurrency", "limit": 1}))).await;
    gate.settle(json!({"routes": [limited("/**", "plenty", "ann")]})).await;
    attempt("a slot", &site.cluster.apis(), async |_| same(gate.send("GET /", &[], "").await.status(), 200)).await;
    let delete = async || gate.api.send("DELETE", "/v1/policies/plenty", &[], Vec::new()).await.unwrap().status;
    until("the policy is gone", WAIT_MAX, async || delete().await == 404).await;
    gate.api.put_policy_until_in_force("plenty", plenty()).await;
    let entries = async || applied_indexes(&site.cluster.apis()).await.values().sum::<u64>();
    attempt("plain rates", &site.cluster.apis(), async |_| {
        let before = entries().await;
        for _ in 0..REQUESTS {
            same(gate.send("GET /", &[], "").await.status(), 200)?;
        }
        same(entries().await - before < REQUESTS / 2, true)
    })
    .await;
}

/// The leader's followers are paused, so the gate times out on a check that is committed later.
async fn lease_of_a_timed_out_check_is_released(site: &mut GateCluster, number: u32) -> Result<(), Disturbed> {
    let watch = Watch::begin(&site.cluster.apis()).await;
    let paid = MeteredGate::new(site, format!("unknown-{number}"), json!({}), json!({})).await;
    let (api, calls) = (&paid.gate.api, format!("unknown-{number}-calls"));
    api.put_policy_until_in_force(&calls, crate::fixed(9)).await;
    let limits = json!([
        {"policy": calls, "key": "ann"},
        {"policy": paid.slots, "key": "ann"},
        {"policy": paid.tokens, "key": "ann", "cost": ESTIMATE, "settle": "header"},
    ]);
    paid.gate.settle(json!({"routes": [{"path": "/**", "limits": limits}]})).await;
    let leader = site.cluster.leader_of(&calls, "ann").await;
    let call = async || paid.call(leader.into(), &[], response(200, &["onceward-cost: 7"], "")).await.status();
    watch.judge(same(call().await, 200)).await?;
    let watch = watch.despite_degraded();
    let followers = site.cluster.ids().filter(|node| *node != leader);
    followers.clone().for_each(|node| site.cluster.node(node).pause());
    let status = call().await;
    followers.for_each(|node| site.cluster.node(node).resume());
    site.cluster.wait_serving("many").await;
    // The limit without a lease shows that the check was applied.
    let applied =
        usage(api, &calls).await.and_then(|usage| same((status, usage["remaining"].as_u64()), (504, Some(7))));
    watch.judge(applied).await?;
    watch.judge(paid.settles(7).await).await
}

/// One node is killed and one is stopped, while each of the three has a call.
async fn leases_of_killed_and_stopped_nodes_end_while_others_are_renewed(
    site: &mut GateCluster,
    number: u32,
) -> Result<(), Disturbed> {
    let watch = Watch::begin(&site.cluster.apis()).await;
    let paid = MeteredGate::new(site, format!("ending-{number}"), json!({}), json!({})).await;
    paid.gate.api.put_policy_until_in_force(&paid.slots, strict(json!({"algorithm": "concurrency", "limit": 3}))).await;
    let stream = async |node| watch.judge(paid.stream(node, &[]).await).await;
    let ((mut client, mut api), mut stopped, _killed) = (stream(1).await?, stream(2).await?, stream(3).await?);
    relay(&mut stopped.1, &mut stopped.0, &used(5_000)).await;
    site.cluster.kill(3);
    site.cluster.start(3);
    site.cluster.wait_ready(3).await;
    site.cluster.wait_serving("many").await;
    let watch = Watch::despite_loss_of(2, &site.cluster.apis()).await;
    site.cluster.node(2).stop().await;
    site.cluster.start(2);
    site.cluster.wait_ready(2).await;

    // The lease of node 1 is the oldest, so it would have expired first without its renewals.
    let have_ended = async || paid.state().await.is_ok_and(|[slots, _, reserved]| slots <= 1 && reserved <= ESTIMATE);
    until("the lease of the killed node expires", WAIT_MAX, have_ended).await;
    watch.judge(paid.state().await.and_then(|state| same(state, [1, ESTIMATE + 5_000, ESTIMATE]))).await?;
    relay(&mut api, &mut client, &used(7)).await;
    api.write(LAST_CHUNK).await;
    watch.judge(paid.settles(ESTIMATE + 5_007).await).await
}
