//! Tests that this build opens the data directories and backups in `tests/releases/data`. Released binaries wrote them,
//! and their responses were recorded. The wall clocks are set back to that time, so that nothing has expired and no
//! quota has begun another period.

use std::{collections::BTreeMap, fs, time::Duration};

use jiff::Timestamp;
use onceward_tests::{
    providers::{GITHUB_ID, GITHUB_SIGNATURE, github},
    receiver::Receiver,
};
use serde_json::{Value, json};

use super::fixture::ReleaseFixture;
use crate::{WAIT_MAX, command, growing, until};

impl ReleaseFixture {
    /// Asserts that the pending deliveries become due, and arrive with their ids, numbers, headers and both secrets.
    async fn assert_deliveries_resume(&mut self) {
        let (receiver, api) = (Receiver::start().await, self.cluster.api(1));
        for app in ["shop", "busy"] {
            let url = json!({ "url": receiver.url(&format!("/{app}")) });
            api.webhooks("PATCH", &format!("/app/{app}/endpoint/main"), &url).await.expect_status(200);
        }
        let paths = self.expected.answers.iter().filter_map(|exchange| exchange.request[1].as_str());
        let busy: Vec<String> =
            paths.filter_map(|path| path.strip_prefix("/api/v1/app/busy/msg/")).map(str::to_owned).collect();
        if !self.pass_hours_until(|| receiver.distinct("/shop") == 3 && receiver.distinct("/busy") >= busy.len()).await
        {
            return;
        }
        api.publish("shop", "order.paid", &json!({ "n": 4 })).await;
        until("all messages arrive", WAIT_MAX, async || receiver.distinct("/shop") == 4).await;
        let secret = api.secret("shop", "main").await;
        for delivery in receiver.deliveries("/shop") {
            assert_eq!(serde_json::from_str::<Value>(delivery.text()).unwrap(), json!({ "n": delivery.sequence() }));
            assert_eq!(delivery.header("x-team"), "orders");
            assert!(delivery.is_signed_at_any_time_with(&secret));
            assert!(delivery.is_signed_at_any_time_with(&self.expected.former_secret));
        }
        for (number, id) in (1..).zip(&busy) {
            let numbers = || -> BTreeMap<String, u64> {
                receiver.deliveries("/busy").iter().map(|came| (came.id().to_owned(), came.sequence())).collect()
            };
            until(id, WAIT_MAX, async || numbers().contains_key(id)).await;
            assert_eq!(numbers()[id], number);
        }
        self.assert_tokens_grow().await;
        self.cluster.assert_equal_state().await;
    }

    /// Asserts that the gate still verifies with its secret, and knows the ids of its events. Returns the app that gets
    /// them from now on.
    async fn assert_inbox(&self) -> Receiver {
        let (app, api) = (Receiver::start().await, self.cluster.api(1));
        let mut gate = api.get("/v1/gates/hooks").await.json();
        gate["upstream"] = json!(app.url(""));
        api.put_until_in_force("/v1/gates/hooks", &gate).await;
        for (event, is_duplicate) in [("first", "true"), ("third", "false")] {
            let signature = github(&self.expected.former_secret, event.as_bytes());
            let headers = [("host", "hooks.test"), (GITHUB_ID, event), (GITHUB_SIGNATURE, &signature)];
            let answer = self.cluster.gates()[1].send("POST", "/hooks", &headers, event.into()).await.unwrap();
            assert_eq!(answer.expect_status(200).header("onceward-duplicate"), Some(is_duplicate));
        }
        app
    }

    /// Format 7 has no index of bans, so the upgrade builds it.
    async fn assert_bans_are_listed(&self) {
        let api = self.cluster.api(1);
        until("both bans are listed", WAIT_MAX, async || {
            let page = api.get("/v1/bans?policy=banning").await.json();
            page["data"].as_array().is_some_and(|bans| bans.iter().map(|ban| &ban["key"]).eq(["ann", "bob"]))
        })
        .await;
    }

    async fn assert_tokens_grow(&self) {
        let begin = json!({ "account": "shop", "key": "afterwards", "fingerprint": "f" });
        let begun = self.cluster.api(1).try_json("POST", "/v1/idempotency/begin", &begin).await.unwrap();
        assert!(begun.json()["token"].as_u64().unwrap() > self.expected.token, "{begun:?}");
    }

    /// Reboots the cluster hours later, until `is_done`. A shard doesn't count that time if a replica lagged at the
    /// kill, so this may take several rounds. They stay within the day for which a previous secret signs. Returns false
    /// if there is no way to reboot.
    async fn pass_hours_until(&mut self, is_done: impl Fn() -> bool) -> bool {
        for hours in (3..24).step_by(3) {
            self.cluster.assert_equal_state().await;
            if !self.clocks.power_off(&mut self.cluster) {
                return false;
            }
            self.set_clocks(hours * 3_600);
            self.cluster.start_all();
            self.cluster.wait_all_ready().await;
            for _ in 0..100 {
                if is_done() {
                    return true;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
        true
    }
}

async fn assert_data_directory_opens(name: &str, format: u64) {
    require!("faketime");
    let mut stored = ReleaseFixture::unpack(name);
    stored.start().await;
    stored.cluster.assert_equal_state().await;
    stored.assert_answers(&stored.cluster.api(3)).await;
    let version = fs::read_to_string(stored.cluster.node(1).data_dir.join("VERSION")).unwrap();
    assert!(version.ends_with(", format 9\n"), "0.8.0 opens it until the upgrade is finished: {version}");
    assert_eq!(command(&stored.cluster, 2, &["upgrade", "finish"]).0, 0);
    if format >= 7 {
        stored.assert_bans_are_listed().await;
    }
    let app = if format >= 4 { Some(stored.assert_inbox().await) } else { None };
    stored.assert_deliveries_resume().await;
    if let Some(app) = app {
        for event in ["first", "second", "third"] {
            until(event, WAIT_MAX, async || app.deliveries("/hooks").iter().any(|got| got.text() == event)).await;
        }
    }
    if name.ends_with("stopped") {
        let cluster = &mut stored.cluster;
        let new = growing::add(cluster, 2);
        growing::restart_with(cluster, new, "webhooks.keys", stored.expected.keys());
        cluster.wait_ready(new).await;
        growing::drain(cluster, 2, &["1"]).await;
        growing::settled(cluster, &[2, 3, new]).await;
        assert_eq!(cluster.assert_equal_state_of(&[2, 3, new]).await.len(), 3);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_1_opens_after_a_clean_stop() {
    assert_data_directory_opens("format-1-stopped", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_1_opens_after_a_kill_under_load() {
    assert_data_directory_opens("format-1-killed", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_2_opens_after_a_clean_stop() {
    assert_data_directory_opens("format-2-stopped", 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_2_opens_after_a_kill_under_load() {
    assert_data_directory_opens("format-2-killed", 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_3_opens_after_a_clean_stop() {
    assert_data_directory_opens("format-3-stopped", 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_3_opens_after_a_kill_under_load() {
    assert_data_directory_opens("format-3-killed", 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_4_opens_after_a_clean_stop() {
    assert_data_directory_opens("format-4-stopped", 4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_4_opens_after_a_kill_under_load() {
    assert_data_directory_opens("format-4-killed", 4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_5_opens_after_a_clean_stop() {
    assert_data_directory_opens("format-5-stopped", 5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_5_opens_after_a_kill_under_load() {
    assert_data_directory_opens("format-5-killed", 5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_6_opens_after_a_clean_stop() {
    assert_data_directory_opens("format-6-stopped", 6).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_6_opens_after_a_kill_under_load() {
    assert_data_directory_opens("format-6-killed", 6).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_7_opens_after_a_clean_stop() {
    assert_data_directory_opens("format-7-stopped", 7).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_7_opens_after_a_kill_under_load() {
    assert_data_directory_opens("format-7-killed", 7).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_8_opens_after_a_clean_stop() {
    assert_data_directory_opens("format-8-stopped", 8).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_8_opens_after_a_kill_under_load() {
    assert_data_directory_opens("format-8-killed", 8).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_9_opens_after_a_clean_stop() {
    assert_data_directory_opens("format-9-stopped", 9).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_9_opens_after_a_kill_under_load() {
    assert_data_directory_opens("format-9-killed", 9).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_format_3_is_restored() {
    require!("faketime");
    restored("format-3-backup").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_format_4_is_restored() {
    require!("faketime");
    restored("format-4-backup").await.assert_inbox().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_format_5_is_restored() {
    require!("faketime");
    restored("format-5-backup").await.assert_inbox().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_format_6_is_restored() {
    require!("faketime");
    restored("format-6-backup").await.assert_inbox().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_format_7_is_restored() {
    require!("faketime");
    restored("format-7-backup").await.assert_inbox().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_format_8_is_restored() {
    require!("faketime");
    restored("format-8-backup").await.assert_inbox().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_format_9_is_restored() {
    require!("faketime");
    restored("format-9-backup").await.assert_inbox().await;
}

async fn restored(name: &str) -> ReleaseFixture {
    let mut stored = ReleaseFixture::unpack(name);
    let backup = stored.cluster.dir().join("backup").display().to_string();
    // The restore runs before the node's own command, so that it has the node's settings and its wall clock.
    let script = r#""$1" restore --doubt-unknown-keys=false --from "$0" "$3" "$4" && exec "$@""#;
    stored.cluster.node(1).set_command_prefix(["sh", "-c", script, &backup].map(str::to_owned).to_vec());
    stored.cluster.start_all();
    stored.cluster.wait_all_ready().await;
    growing::settled(&stored.cluster, &[1, 2, 3]).await;
    stored.assert_answers(&stored.cluster.api(3)).await;
    stored.assert_tokens_grow().await;
    stored.cluster.assert_equal_state().await;
    stored
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn urls_of_chats_that_format_8_stored_whole_are_sealed_by_reencrypt() {
    require!("faketime");
    let mut stored = ReleaseFixture::unpack("format-8-stopped");
    stored.start().await;
    // One endpoint has a preset, and one has a template.
    for expected in ["2 values", "0 values"] {
        let said = command(&stored.cluster, 2, &["reencrypt"]).1;
        assert!(said.starts_with(expected), "{said}");
    }
    for app in ["chat", "shaped"] {
        let endpoint = stored.cluster.api(1).webhooks_get(&format!("/app/{app}/endpoint/main")).await.json();
        assert_eq!(endpoint["url"], "http://127.0.0.1:9/hook");
    }
    stored.cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_3_quota_counts_become_the_first_kept_periods() {
    require!("faketime");
    let mut stored = ReleaseFixture::unpack("format-3-killed");
    stored.cluster.start_all();
    stored.cluster.wait_all_ready().await;
    assert_eq!(command(&stored.cluster, 2, &["upgrade", "finish"]).0, 0);
    let api = stored.cluster.api(1);
    let plans = json!({ "pro": { "rate": "900/month", "overage": 50 } });
    let policy =
        json!({ "algorithm": "calendar", "rate": "100/month", "keep_periods": 3, "plans": plans, "timeout_ms": 2_000 });
    api.put_policy_until_in_force("monthly", policy).await;
    let credit = json!({ "id": "pi_1", "amount": 10 });
    api.try_json("POST", "/v1/limits/monthly/ann/credits", &credit).await.unwrap().expect_status(201);
    // The release has charged Ann 300. Bob has 7, and nobody charges him again.
    let check = json!({ "checks": [{ "policy": "monthly", "key": "ann", "cost": 630 }] });
    api.try_json("POST", "/v1/limits/check", &check).await.unwrap().expect_status(200);

    stored.cluster.kill(1);
    stored.cluster.start(1);
    stored.cluster.wait_all_ready().await;
    for (key, counts) in [("ann", [930, 10, 20]), ("bob", [7, 0, 0])] {
        let periods = api.get(&format!("/v1/limits/monthly/{key}/periods")).await.json();
        let found: Vec<_> = periods["data"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| json!([it["charged"], it["prepaid"], it["overage"]]))
            .collect();
        assert_eq!(found, [json!(counts)], "{periods}");
        // The list of all keys has its own rows.
        let end: Timestamp = periods["data"][0]["end"].as_str().unwrap().parse().unwrap();
        let list = format!("/v1/policies/monthly/periods?period={}", (end - Duration::from_secs(1)).strftime("%F"));
        until("the period is listed", WAIT_MAX, async || {
            api.get(&list).await.json()["data"].as_array().is_some_and(|all| all.contains(&periods["data"][0]))
        })
        .await;
    }
    stored.cluster.assert_equal_data().await;
}
