//! The checks that Svix's public tests make of its open-source server, run here against three nodes.
//! `docs/svix-compatibility.md` lists those that don't apply, with the reasons.
//!
//! Every path ends with a slash, as in those tests.

mod attempts;
mod endpoints;
mod messages;
mod objects;

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use onceward_tests::{cluster::Cluster, receiver::Receiver};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

const SOON: Duration = Duration::from_secs(20);

/// A cluster with a receiver. Successive calls go to different nodes.
struct SvixFixture {
    cluster: Cluster,
    receiver: Receiver,
    turn: AtomicUsize,
}

impl SvixFixture {
    /// Starts a cluster whose retry schedule is `waits_ms`.
    async fn start(waits_ms: &[i64]) -> SvixFixture {
        let schedule: Vec<toml::Value> = waits_ms.iter().map(|wait_ms| (*wait_ms).into()).collect();
        let cluster = Cluster::builder()
            .set("webhooks.strict_event_types", true)
            .set("webhooks.allow_private", toml::Value::Array(vec!["127.0.0.0/8".into()]))
            .set("webhooks.retry_schedule_ms", toml::Value::Array(schedule));
        SvixFixture { cluster: cluster.start().await, receiver: Receiver::start().await, turn: AtomicUsize::new(0) }
    }

    #[track_caller]
    fn call(&self, method: &str, path: &str, body: Value, status: u16) -> impl Future<Output = Value> {
        let caller = std::panic::Location::caller();
        async move {
            let api = self.cluster.api(self.turn.fetch_add(1, Relaxed) as u16 % 3 + 1);
            let answer = api.webhooks(method, path, &body).await;
            assert_eq!(answer.status, status, "{method} {path} {body} at {caller}: {}", answer.body);
            serde_json::from_str(&answer.body).unwrap_or_default()
        }
    }

    async fn get(&self, path: &str) -> Value {
        self.call("GET", path, Value::Null, 200).await
    }

    async fn post(&self, path: &str, body: Value) -> Value {
        self.call("POST", path, body, 201).await
    }

    async fn list(&self, path: &str) -> Vec<Value> {
        self.get(path).await["data"].as_array().unwrap().clone()
    }

    /// Waits until a list has this many items.
    async fn wait(&self, path: &str, count: usize) -> Vec<Value> {
        let deadline = Instant::now() + SOON;
        loop {
            let list = self.list(path).await;
            if list.len() == count {
                return list;
            }
            assert!(Instant::now() < deadline, "{path}: not {count} items but {}: {list:?}", list.len());
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Creates an application, and returns its path.
    async fn app(&self) -> String {
        let made = self.post("/app/", json!({ "name": "an application" })).await;
        format!("/app/{}", id(&made))
    }

    /// Creates an endpoint for the receiver, and returns its id.
    async fn endpoint(&self, app: &str, path: &str) -> String {
        let made = self.post(&format!("{app}/endpoint/"), json!({ "url": self.receiver.url(path) })).await;
        id(&made).to_owned()
    }

    async fn publish(&self, app: &str, message: Value) -> Value {
        self.call("POST", &format!("{app}/msg/"), message, 202).await
    }

    /// Makes each of these changes, and checks that it changes nothing else.
    async fn changes(&self, path: &str, changes: &[Value]) {
        for change in changes {
            let mut expected = self.get(path).await;
            self.call("PATCH", path, change.clone(), 200).await;
            for (name, value) in change.as_object().unwrap() {
                expected[name] = value.clone();
                match name.as_str() {
                    "rateLimit" => expected["throttleRate"] = value.clone(),
                    "filterTypes" => expected["eventTypes"] = value.clone(),
                    _ => {}
                }
            }
            let read = self.get(path).await;
            expected["updatedAt"] = read["updatedAt"].clone();
            assert_eq!(read, expected, "after {change}");
        }
    }

    /// Creates ten objects, and reads their list in pages.
    async fn pages(&self, path: &str, newest_first: bool, body: impl Fn(usize) -> Value) {
        let mut made = Vec::new();
        for n in 0..10 {
            made.push(name_of(&self.post(path, body(n)).await));
            // Ids are sorted by milliseconds.
            sleep(Duration::from_millis(2)).await;
        }
        if newest_first {
            made.reverse();
        }
        if path == "/app/" {
            // Each shard makes its own ids, by its own clock.
            made.sort();
        }
        let page = async |query: &str| {
            let page = self.get(&format!("{path}?{query}")).await;
            let names: Vec<String> = page["data"].as_array().unwrap().iter().map(name_of).collect();
            (names, page["done"] == true, page["iterator"].clone(), page["prevIterator"].clone())
        };
        for (limit, expected, is_done) in [(1, 1, false), (6, 6, false), (10, 10, true), (50, 10, true)] {
            let (names, done, ..) = page(&format!("limit={limit}")).await;
            assert_eq!((names.as_slice(), done), (&made[..expected], is_done), "{path}?limit={limit}");
        }
        let (_, _, next, _) = page("limit=6").await;
        let (names, done, _, back) = page(&format!("limit=6&iterator={}", next.as_str().unwrap())).await;
        assert_eq!((names.as_slice(), done), (&made[6..], true));
        let (names, ..) = page(&format!("limit=3&iterator={}", back.as_str().unwrap())).await;
        assert_eq!(names, made[3..6], "the page before");
        for wrong in ["limit=6&iterator=BAD-$$$ITERATOR", "limit=300"] {
            self.call("GET", &format!("{path}?{wrong}"), Value::Null, 422).await;
        }
        let reversed: Vec<String> = made.iter().rev().cloned().collect();
        let order = if newest_first { "order=ascending&limit=3" } else { "order=descending&limit=3" };
        let (first, _, next, _) = page(order).await;
        let (second, _, _, back) = page(&format!("{order}&iterator={}", next.as_str().unwrap())).await;
        let (again, ..) = page(&format!("{order}&iterator={}", back.as_str().unwrap())).await;
        assert_eq!([first.as_slice(), &second, &again], [&reversed[..3], &reversed[3..6], &reversed[..3]]);
    }
}

fn id(object: &Value) -> &str {
    object["id"].as_str().unwrap_or_else(|| panic!("no id in {object}"))
}

/// The id, or the name of an event type.
fn name_of(object: &Value) -> String {
    object.get("id").unwrap_or(&object["name"]).as_str().unwrap().to_owned()
}
