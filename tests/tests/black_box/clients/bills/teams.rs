//! The callers of the stories. A team sends one story's requests to one application, and has its own line in the books.

use std::{
    iter,
    net::Ipv4Addr,
    sync::atomic::{AtomicU32, Ordering},
};

use onceward_core::placement::Placement;
use reqwest::RequestBuilder;

use super::{
    DATA_SHARDS, POLICIES, SHARD,
    servers::{applies, is_gate},
    stories::{COST, Stage, Step, Story},
};
use crate::clients::{
    apps::{App, AppResponse, send},
    eventually,
};

pub struct Team<'a> {
    pub app: &'a App,
    pub story: &'a Story,
    /// The key of its quotas, and the account of its idempotency keys.
    pub name: String,
    ann: String,
}

/// What a team's handlers have recorded at the bank.
pub struct Books {
    pub runs: u64,
    /// The runs that did their work.
    pub served: u64,
    /// The sum of the costs that they have reported.
    pub cost: u64,
}

impl<'a> Team<'a> {
    pub fn new(app: &'a App, story: &'a Story, number: usize) -> Team<'a> {
        let name = (0..).map(|suffix| format!("{}-{number}-{suffix}", app.name)).find(|key| is_on_the_shard(key));
        Team { app, story, name: name.unwrap(), ann: new_user() }
    }

    pub fn has(&self, stage: Stage) -> bool {
        self.story.steps.iter().any(|step| step.stage == stage)
    }

    /// Returns the order under which the bank records the handler's runs with this cost.
    pub fn order(&self, cost: u64) -> String {
        format!("{}:{cost}", self.name)
    }

    pub fn books(&self) -> Books {
        let runs = |account: &str| [0, COST].map(|cost| self.app.bank.charges(&format!("{account}:{cost}")) as u64);
        let (working, failing) = (runs(&self.name), runs(&self.account_for_failures()));
        let served = working.iter().sum();
        Books { runs: served + failing.iter().sum::<u64>(), served, cost: (working[1] + failing[1]) * COST }
    }

    fn account_for_failures(&self) -> String {
        format!("{}-failed", self.name)
    }

    pub fn fault(&self, what: &str) -> String {
        format!("{}, {}: {what}", self.story.name, self.app.name)
    }

    /// Sends the requests of a stage one after the other. Returns the first wrong response.
    pub async fn play(&self, stage: Stage, gate_port: u16) -> Option<String> {
        if stage == Stage::AllDown && is_gate(self.app) {
            return None;
        }
        let mut first = None;
        for (number, step) in (1..).zip(&self.story.steps).filter(|(_, step)| step.stage == stage) {
            let reply = eventually(&self.fault("a final response"), async || {
                let request = self.request(step, gate_port);
                let reply = if step.then == "stream" { hang_up_at_done(request).await } else { send(request).await };
                // A caller retries these, and the bill must be right all the same.
                let is_retried = matches!(reply.code().as_str(), "in_progress" | "unavailable" | "outcome_unknown");
                (!is_retried || matches!(stage, Stage::MajorityDown | Stage::AllDown)).then_some(reply)
            })
            .await;
            first = first.or(judge(self.app, step, &reply).map(|what| self.fault(&format!("request {number} {what}"))));
        }
        first
    }

    fn request(&self, step: &Step, gate_port: u16) -> RequestBuilder {
        let user = match step.stage {
            _ if step.is_by_ann => self.ann.clone(),
            // A gate's check on two shards would not be committed while a response is held back.
            Stage::CheckLost | Stage::KillInCheck => {
                iter::repeat_with(new_user).find(|key| is_on_the_shard(key)).unwrap()
            }
            _ => new_user(),
        };
        let cost = if step.reports_cost { format!("&cost={COST}") } else { String::new() };
        let account = if step.does_no_work() { self.account_for_failures() } else { self.name.clone() };
        let target = format!("/chat?team={account}&then={}{cost}", step.then);
        let mut request = match is_gate(self.app) {
            true => self.app.post_to(gate_port, &target).header("host", self.app.name),
            false => self.app.post(&target),
        };
        if let Some(key) = &step.idempotency_key {
            request = request.header("idempotency-key", key);
        }
        request.header("x-team", &self.name).header("x-user", &user).header("x-forwarded-for", &user).body(step.body)
    }
}

/// Returns the name of a new user. It is an address, so that a gate can limit it as `{client}`.
fn new_user() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(Ipv4Addr::new(198, 18, 0, 1).to_bits());
    Ipv4Addr::from_bits(NEXT.fetch_add(1, Ordering::Relaxed)).to_string()
}

fn is_on_the_shard(key: &str) -> bool {
    Placement::Key.shard("", key, DATA_SHARDS).0 == SHARD
}

/// Closes the connection at `[DONE]`, as OpenAI's SDK does.
async fn hang_up_at_done(request: RequestBuilder) -> AppResponse {
    let mut response = request.send().await.unwrap();
    let mut reply =
        AppResponse { status: response.status().as_u16(), headers: response.headers().clone(), body: vec![] };
    while !String::from_utf8_lossy(&reply.body).contains("[DONE]") {
        let Some(chunk) = response.chunk().await.unwrap() else {
            assert_ne!(reply.status, 200, "a stream without [DONE] from {}", response.url());
            break;
        };
        reply.body.extend(chunk);
    }
    reply
}

/// Returns what is wrong with a response.
fn judge(app: &App, step: &Step, reply: &AppResponse) -> Option<String> {
    if !step.statuses.contains(&reply.status) {
        return Some(format!("gets {} {:?} instead of {:?}", reply.status, reply.code(), step.statuses));
    }
    let all =
        |name| reply.headers.get_all(name).iter().map(|value| value.to_str().unwrap()).collect::<Vec<_>>().join(", ");
    let (limit, remaining) = step.nearest?;
    let shown = (all("ratelimit-limit"), all("ratelimit-remaining"));
    if shown != (limit.to_string(), remaining.to_string()) {
        return Some(format!("shows {:?} left of {:?} instead of {remaining} of {limit}", shown.1, shown.0));
    }
    // A refused request doesn't reach all layers.
    let policies = POLICIES.iter().filter(|(policy, ..)| reply.status == 200 && applies(app, policy));
    let lists_all =
        |list: &str| policies.clone().all(|(policy, ..)| list.matches(&format!("\"{policy}\"")).count() == 1);
    let name = ["ratelimit", "ratelimit-policy"].into_iter().find(|name| !lists_all(&all(name)))?;
    Some(format!("doesn't list each policy once in {name}: {}", all(name)))
}
