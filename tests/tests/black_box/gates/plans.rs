//! Tests of where a gate takes a plan from, and how it validates limits with plans, `settle` and `counts`.

use serde_json::{Value, json};

use super::{
    site::{Case, GateCluster, cases, merged},
    tokens::{Signer, by_token},
};
use crate::attempts::{attempt, same, strict};

pub fn cases(site: &GateCluster) -> Vec<Case<'_>> {
    cases![site: a_plan_comes_from_a_verified_claim_or_else_from_the_assignment, invalid_limit_options_are_rejected]
}

fn quota() -> Value {
    let plans = json!({"pro": {"rate": "500/month"}, "team": {"rate": "50/month"}});
    strict(json!({"algorithm": "calendar", "rate": "5/month", "plans": plans}))
}

async fn a_plan_comes_from_a_verified_claim_or_else_from_the_assignment(site: &GateCluster) {
    let (api, signer) = (site.cluster.api(1), Signer::new("plans"));
    api.put_policy_until_in_force("by-plan", quota()).await;
    api.put_until_in_force("/v1/limits/by-plan/bob", &json!({"plan": "team"})).await;
    let route = |path: &str, key: &str, plan: &str| json!({"path": path, "anonymous": key == "{client}", "limits": [{"policy": "by-plan", "key": key, "plan": plan}]});
    let routes = [
        route("/claim", "{account}", "{claim.plan}"),
        route("/anybody", "{client}", "{claim.plan}"),
        route("/header", "{client}", "{header.x-plan}"),
        route("/fixed", "{client}", "team"),
    ];
    let gate = site.draft("plans").await;
    let spec = merged(by_token(json!({"jwks": {"keys": [signer.jwk(json!({}))]}})), json!({"routes": routes}));
    // The nodes trust no proxy, so the plan from a header takes force.
    api.put_until_in_force("/v1/gates/plans?force=true", &gate.full_spec(spec)).await;
    let bearer = |signer: &Signer, claims| format!("authorization: Bearer {}", signer.token(claims));
    let requests = [
        ("/claim", bearer(&signer, json!({"plan": "pro"})), "500"),
        ("/claim", bearer(&signer, json!({})), "5"),
        ("/claim", bearer(&signer, json!({"sub": "bob", "plan": "pro"})), "500"),
        ("/claim", bearer(&signer, json!({"sub": "bob", "plan": "unknown"})), "50"),
        ("/claim", bearer(&signer, json!({"sub": "bob"})), "50"),
        ("/anybody", bearer(&signer, json!({"plan": "pro"})), "500"),
        ("/anybody", "x-plan: pro".to_owned(), "5"),
        ("/header", "x-plan: pro".to_owned(), "5"),
        ("/fixed", "x-plan: pro".to_owned(), "50"),
    ];
    for (path, header, limit) in requests {
        let told = async || gate.send(&format!("GET {path}"), &[&header], "").await.header("ratelimit-limit");
        attempt(path, &site.cluster.apis(), async |_| same(told().await.as_str(), limit)).await;
    }
    gate.send("GET /anybody", &[&bearer(&Signer::new("plans"), json!({"plan": "pro"}))], "").await.expect_status(401);
}

async fn invalid_limit_options_are_rejected(site: &GateCluster) {
    let (api, gate) = (site.cluster.api(1), site.draft("fields").await);
    api.put_policy_until_in_force("sized", quota()).await;
    api.put_policy_until_in_force("seats", strict(json!({"algorithm": "concurrency", "limit": 1}))).await;
    let with = |more| {
        let limit = merged(json!({"policy": "sized", "key": "ann"}), more);
        json!({"account": null, "routes": [{"path": "/**", "limits": [limit]}]})
    };
    for (more, words) in [
        (json!({"plan": "{query.plan}"}), ["limits[0].plan", "can't choose"]),
        (json!({"plan": "{claim.plan}"}), ["jwt", "claim.plan"]),
        (json!({"plan": "gold"}), ["limits[0].plan", "no plan \"gold\""]),
        (json!({"settle": "body"}), ["limits[0].settle", "gemini"]),
        (json!({"counts": []}), ["limits[0].counts", "leave it out"]),
        (json!({"counts": [600]}), ["limits[0].counts[0]", "100 to 599"]),
        (json!({"policy": "seats", "settle": "header"}), ["limits[0].settle", "slots"]),
    ] {
        gate.refuses(with(more), &words).await;
    }

    let fields = json!({"cost": 60, "plan": "team", "settle": "gemini", "counts": [200]});
    let stored = attempt("the gate", &site.cluster.apis(), async |_| {
        let answer = gate.put(with(fields.clone())).await;
        same(answer.status / 100, 2).map(|()| answer.json())
    })
    .await;
    let limit = merged(json!({"policy": "sized", "key": "ann"}), fields);
    assert_eq!(stored["routes"][0]["limits"], json!([limit]));
    let warning =
        "routes[0].limits[0].cost is never admitted under the plan \"team\", because \"sized\" has a limit of 50";
    assert_eq!(stored["warnings"], json!([warning]));
    attempt("explain", &site.cluster.apis(), async |_| {
        let explained = gate.explain(json!({"path": "/"})).await;
        same((&explained["limits"], &explained["status"]), (&json!([limit]), &json!(429)))?;
        same(explained["detail"].as_str().unwrap().contains("asking again does not help"), true)
    })
    .await;
}
