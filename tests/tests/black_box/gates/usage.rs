//! Tests that a client can neither get LLM tokens for free nor be charged for what it didn't get.

use serde_json::{Value, json};

use super::{
    paid::{ESTIMATE, MeteredGate, relay, usage, used},
    site::{ANN, Case, GateCluster, cases, keyed, merged},
    upstream::dead,
    wire::{LAST_CHUNK, chunk, response, stream_head},
};
use crate::attempts::{attempt, is_limited, same, strict};

pub fn cases(site: &GateCluster) -> Vec<Case<'_>> {
    cases![site:
        disconnected_client_keeps_its_slot_and_pays_the_usage_in_the_response,
        gate_requests_stream_usage_from_the_upstream_and_hides_it_from_the_client,
        route_that_reads_usage_rejects_websockets,
        the_estimate_comes_from_the_request,
        the_gates_own_503_uses_up_no_quota,
        only_a_client_that_evades_the_usage_report_pays_its_maximum_estimate,
        call_that_is_not_read_to_its_end_pays_its_maximum_estimate,
        error_response_body_is_not_billed_as_output,
        a_quota_charges_no_replay,
        every_spelling_of_a_credential_maps_to_the_same_account,
        a_plan_below_the_estimate_gets_a_warning,
    ]
}

async fn disconnected_client_keeps_its_slot_and_pays_the_usage_in_the_response(site: &GateCluster) {
    attempt("read on", &site.cluster.apis(), async |number| {
        let paid = MeteredGate::new(site, format!("leave-{number}"), json!({}), json!({})).await;
        let is_refused = async || is_limited(paid.call(1, &[], response(200, &[], "")).await.status());
        let (mut client, mut api) = paid.stream(1, &[]).await?;
        relay(&mut api, &mut client, r#"{"choices":[{"finish_reason":"stop"}]}"#).await;
        drop(client);
        // A node that has written to a closed connection has certainly noticed the disconnect.
        for _ in 0..5 {
            api.write(&chunk(": ping\n\n")).await;
            is_refused().await?;
        }
        api.write(&(chunk(&format!("data: {}\n\n", used(9_000))) + LAST_CHUNK)).await;
        paid.settles(9_000).await?;

        let (client, mut api) = paid.open(1, &[]).await?;
        drop(client);
        is_refused().await?;
        api.write(&response(200, &[], &used(7))).await;
        paid.settles(9_007).await?;

        let paid = MeteredGate::new(site, format!("leave-cut-{number}"), json!({}), json!({"read_on_ms": 0})).await;
        let (client, mut api) = paid.stream(1, &[]).await?;
        drop(client);
        assert!(!api.has_more().await, "the API sees the call end");
        paid.settles(ESTIMATE).await
    })
    .await;
}

async fn gate_requests_stream_usage_from_the_upstream_and_hides_it_from_the_client(site: &GateCluster) {
    const TEXT: &str = "data: {\"choices\":[{}]}\n\n";
    const USAGE: &str = "data: {\"choices\":[],\"usage\":{\"total_tokens\":7}}\n\n";
    let (with_usage, plain) =
        (json!({"stream": true, "stream_options": {"include_usage": true}}), json!({"stream": true}));
    let large = merged(plain.clone(), json!({"prompt": "a".repeat(3 << 20)}));
    let rows = [
        (json!({}), json!({}), "/v1/chat/completions", &plain, true),
        (json!({}), json!({}), "/v1/chat/completions", &large, true),
        (json!({}), keyed("/**"), "/v1/completions", &plain, true),
        (json!({}), json!({}), "/v1/chat/completions", &with_usage, false),
        (json!({}), json!({}), "/v1/responses", &plain, false),
        (json!({"include_usage": false}), json!({}), "/v1/chat/completions", &plain, false),
        (json!({"include_usage": true}), json!({}), "/generate", &plain, true),
    ];
    for (row, (limit, route, path, body, is_added)) in rows.into_iter().enumerate() {
        attempt(path, &site.cluster.apis(), async |number| {
            let paid = MeteredGate::new(site, format!("ask-{row}-{number}"), limit.clone(), route.clone()).await;
            let stream = stream_head(200, "text/event-stream", &[]) + &chunk(&[TEXT, USAGE].concat()) + LAST_CHUNK;
            paid.gate.upstream.answer(path, stream);
            let answer = paid.gate.send(&format!("POST {path}"), &[ANN, &paid.gate.key("a")], &body.to_string()).await;
            same(answer.text(), &if is_added { TEXT.to_owned() } else { [TEXT, USAGE].concat() })?;
            let sent = if is_added { merged(body.clone(), with_usage.clone()) } else { body.clone() };
            assert!(paid.gate.upstream.last(path).json() == sent, "row {row}");
            paid.is_settled(7).await
        })
        .await;
    }
}

async fn route_that_reads_usage_rejects_websockets(site: &GateCluster) {
    for (row, limit) in [json!({}), json!({"settle": "header", "counts": [200]})].into_iter().enumerate() {
        let paid = MeteredGate::new(site, format!("no-socket-{row}"), limit, json!({})).await;
        let answer = paid.gate.send("GET /v1/realtime", &["connection: upgrade", "upgrade: websocket"], "").await;
        assert!(answer.expect_status(400).text().contains("WebSockets"));
        assert_eq!(paid.gate.upstream.count("/v1/realtime"), 0);
    }
}

async fn the_estimate_comes_from_the_request(site: &GateCluster) {
    let from = |from: Value| json!({"estimate": {"from": from, "min": 10, "max": 60_000}});
    attempt("estimates", &site.cluster.apis(), async |number| {
        let limit = from(json!(["{body.max_tokens}", "{body.max_completion_tokens}"]));
        let paid = MeteredGate::new(site, format!("estimate-{number}"), limit, json!({})).await;
        paid.gate.upstream.hold("/held");
        for (body, reserved) in [
            (json!({"max_tokens": 500}), 500),
            (json!({"max_tokens": 500, "max_completion_tokens": "7e2"}), 700),
            (json!({"max_tokens": 1}), 10),
            (json!({"max_tokens": 1e9}), 60_000),
            (json!({"max_tokens": -1}), 60_000),
            (json!({"max_tokens": null}), ESTIMATE),
        ] {
            let mut client =
                paid.gate.open(1, "POST /held", &["content-type: application/json"], &body.to_string()).await;
            let mut api = tokio::select! {
                api = paid.gate.upstream.held() => api,
                _ = client.has_more() => return Err(format!("{:?}", client.message().await)),
            };
            same(paid.state().await?, [1, 0, reserved])?;
            api.write(&response(200, &["connection: close"], &used(0))).await;
            client.message().await.unwrap();
        }
        Ok(())
    })
    .await;
    let gate = site.draft("estimate-wrong").await;
    for (limit, words) in [
        (from(json!(["{body.max_tokens}"])), ["limits[0].estimate", "needs settle"]),
        (merged(from(json!(["{client}"])), json!({"settle": "openai"})), ["estimate.from[0]", "{body.max_tokens}"]),
        (json!({"settle": "gemini", "include_usage": true}), ["include_usage", "openai"]),
    ] {
        let limit = merged(json!({"policy": "many", "key": "ann"}), limit);
        gate.refuses(json!({"routes": [{"path": "/**", "limits": [limit]}]}), &words).await;
    }
}

async fn only_a_client_that_evades_the_usage_report_pays_its_maximum_estimate(site: &GateCluster) {
    attempt("ceilings", &site.cluster.apis(), async |number| {
        let limit = json!({"estimate": {"from": ["{header.x-max}"], "max": 9_000}});
        let paid = MeteredGate::new(site, format!("ceiling-{number}"), limit, json!({"read_on_ms": 0})).await;
        let mut bill = 0;
        for (words, leaves, cost) in [(1, false, ESTIMATE), (300, false, 300), (1, true, 9_000)] {
            let (mut client, mut api) = paid.stream(1, &["x-max: 9000"]).await?;
            relay(&mut api, &mut client, &json!({"delta": "word".repeat(words)}).to_string()).await;
            drop(if leaves { client } else { api });
            bill += cost;
            paid.settles(bill).await?;
        }
        Ok(())
    })
    .await;
}

async fn call_that_is_not_read_to_its_end_pays_its_maximum_estimate(site: &GateCluster) {
    attempt("reading on", &site.cluster.apis(), async |number| {
        let limit = json!({"estimate": {"from": ["{header.x-max}"], "max": 9_000}});
        let paid = MeteredGate::new(site, format!("given-up-{number}"), limit, json!({"read_on_ms": 100})).await;
        let _without_head = paid.open(1, &["x-max: 9000"]).await?.1;
        paid.settles(9_000).await?;
        let _streaming = paid.stream(1, &["x-max: 9000"]).await?.1;
        paid.settles(18_000).await
    })
    .await;
}

async fn error_response_body_is_not_billed_as_output(site: &GateCluster) {
    attempt("echoes", &site.cluster.apis(), async |number| {
        let paid = MeteredGate::new(site, format!("echo-{number}"), json!({}), json!({})).await;
        let echo = json!({"detail": [{"input": {"content": "word".repeat(5_000)}}]}).to_string();
        same(paid.call(1, &[], response(422, &[], &echo)).await.status(), 422)?;
        paid.settles(0).await
    })
    .await;
}

async fn a_quota_charges_no_replay(site: &GateCluster) {
    attempt("replays", &site.cluster.apis(), async |number| {
        let gate = site.draft(&format!("replayed-{number}")).await;
        let quota = json!({"algorithm": "calendar", "rate": "9/month"});
        gate.api.put_policy_until_in_force(&gate.name, strict(quota)).await;
        let route = merged(keyed("/**"), json!({"limits": [{"policy": gate.name, "key": "ann"}]}));
        gate.settle(json!({"routes": [route]})).await;
        for node in 1..=3 {
            same(
                gate.send_to(node, "POST /pay", &[ANN, &format!("idempotency-key: {}", gate.name)], "").await.status(),
                200,
            )?;
        }
        same(usage(&gate.api, &gate.name).await?["used"].as_u64(), Some(1))
    })
    .await;
}

async fn the_gates_own_503_uses_up_no_quota(site: &GateCluster) {
    attempt("503", &site.cluster.apis(), async |number| {
        let paid = MeteredGate::new(site, format!("refund-{number}"), json!({}), json!({})).await;
        let (gate, calls) = (&paid.gate, format!("refund-{number}-calls"));
        gate.api.put_policy_until_in_force(&calls, strict(json!({"algorithm": "calendar", "rate": "9/month"}))).await;
        let (quota, slot) = (json!({"policy": calls, "key": "ann"}), json!({"policy": paid.slots, "key": "ann"}));
        let routes = json!([{"path": "/leased", "limits": [quota, slot]}, {"path": "/**", "limits": [quota]}]);
        gate.settle(json!({"routes": routes})).await;
        gate.upstream.answer("/own", response(404, &[], ""));
        same(gate.send("GET /own", &[], "").await.status(), 404)?;
        gate.settle(json!({"upstream": dead(), "routes": routes})).await;
        for request in ["GET /leased", "GET /plain"] {
            same(gate.send(request, &[], "").await.status(), 503)?;
            same(usage(&gate.api, &calls).await?["used"].as_u64(), Some(1))?;
        }
        Ok(())
    })
    .await;
}

async fn every_spelling_of_a_credential_maps_to_the_same_account(site: &GateCluster) {
    let gate = site.draft("spelling").await;
    let by = |account: &str| json!({"account": account, "routes": [keyed("/**")]});
    let account = async |value: &str| {
        gate.explain(json!({"method": "POST", "path": "/", "headers": {"authorization": value}})).await["account"]
            .take()
    };
    // Without the filter `credential`, the account is the hash of the whole value, as that of any other header.
    gate.settle(by("{header.x-api-key|hash}")).await;
    let usual = gate.explain(json!({"method": "POST", "path": "/", "headers": {"x-api-key": "Bearer sk-ann"}})).await["account"].take();
    assert!(usual.is_string());
    gate.settle(by("{header.authorization|credential|hash}")).await;
    for spelling in ["Bearer sk-ann", "bearer sk-ann", "Bearer  sk-ann", "BEARER\tsk-ann ", "sk-ann"] {
        assert_eq!(account(spelling).await, usual, "{spelling}");
    }
    assert_ne!(account("Bearer sk-Ann").await, usual);
}

async fn a_plan_below_the_estimate_gets_a_warning(site: &GateCluster) {
    let paid = MeteredGate::new(site, "small-plan".to_owned(), json!({}), json!({})).await;
    let policy = json!({"algorithm": "calendar", "rate": "1000/month", "plans": {"free": {"rate": "99/month"}}});
    let warning = "routes[0].limits[1].cost is never admitted under the plan \\\"free\\\"";
    attempt("the warnings", &site.cluster.apis(), async |_| {
        let answers = [
            paid.gate.api.put_policy(&paid.tokens, policy.clone()).await,
            paid.gate.put_exactly(&paid.gate.api.get("/v1/gates/small-plan").await.json()).await,
        ];
        same(answers.map(|answer| answer.body.contains(warning)), [true; 2])
    })
    .await;
}
