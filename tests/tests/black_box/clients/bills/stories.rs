//! The table of stories. Each story is a list of requests by one team, and the state of the cluster that each meets.

/// The LLM tokens that a handler reports, if it reports any.
pub const COST: u64 = 10;

/// What happens to the cluster during a request. The stages run in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Healthy,
    /// The stage's first check is counted, and its response is lost.
    CheckLost,
    /// The leader is killed while the stage's first handler runs. Later requests meet the election.
    KillInHandler,
    /// The same kill comes after the leader has counted the stage's first check, and before its response arrives.
    KillInCheck,
    MajorityDown,
    /// A gate is down with its node, so it skips this stage.
    AllDown,
}

pub struct Story {
    pub name: &'static str,
    /// How often the handler runs.
    pub runs: u64,
    pub steps: Vec<Step>,
    /// A policy in which the team has a rate of its own.
    pub own_rate: Option<(&'static str, &'static str)>,
}

/// A request, and the response that it must get.
#[derive(Clone)]
pub struct Step {
    pub stage: Stage,
    /// What the handler does last: `crash`, `stream`, or the status that it responds with.
    pub then: &'static str,
    pub reports_cost: bool,
    /// Whether Ann sends it. Any other request has a user of its own.
    pub is_by_ann: bool,
    pub idempotency_key: Option<String>,
    pub body: &'static str,
    /// The statuses that are right.
    pub statuses: Vec<u16>,
    /// `RateLimit-Limit` and `RateLimit-Remaining`.
    pub nearest: Option<(u64, u64)>,
}

/// Returns the table. A team has 10 calls a month, and a user has 2 an hour.
pub fn all() -> Vec<Story> {
    use Stage::{AllDown, CheckLost, KillInCheck, KillInHandler, MajorityDown};
    let story = |name, runs, steps: &[Vec<Step>]| Story { name, runs, steps: steps.concat(), own_rate: None };
    let payment = || call().key("order-17");
    vec![
        story("a lost response of a check", 1, &[call().during(CheckLost).times(1)]),
        story("a payment and two replays", 1, &[payment().times(3)]),
        story("a rate counts replays", 1, &[payment().by_ann().times(2), payment().by_ann().gets(429).times(1)]),
        story(
            "a second limit refuses",
            3,
            &[call().by_ann().times(2), call().by_ann().gets(429).nearest(2, 0).times(8), call().times(1)],
        ),
        story("a key with another body", 1, &[payment().times(1), payment().body(r#"{"n":2}"#).gets(422).times(2)]),
        story("a key that is too long", 0, &[call().key(&"k".repeat(256)).gets(400).times(2)]),
        story("a 400 without a cost", 2, &[error("400").gets(400).times(2)]),
        story("a 503 without a cost", 2, &[error("503").gets(503).times(2)]),
        story("an exception without a cost", 2, &[error("crash").gets(500).times(2)]),
        story("an invented API key", 2, &[error("401").gets(401).times(2)]),
        story("a 503 with a cost", 1, &[Step { then: "503", ..call() }.gets(503).times(1)]),
        story("a 400 with a cost", 1, &[Step { then: "400", ..call() }.gets(400).times(1)]),
        story("an error and two replays", 1, &[error("400").key("order-17").gets(400).times(3)]),
        Story {
            own_rate: Some(("orders", "1/month")),
            ..story("retries of the last unit", 1, &[payment().times(3), call().key("order-18").gets(429).times(1)])
        },
        Story {
            own_rate: Some(("tokens", "1000/month")),
            ..story("an estimate above the whole quota", 0, &[call().gets(429).times(2)])
        },
        story("a hang-up at [DONE]", 3, &[Step { then: "stream", ..call() }.times(3)]),
        story(
            "the nearest limit",
            10,
            &[call().nearest(2, 1).times(1), call().times(8), call().nearest(10, 0).times(1)],
        ),
        story(
            "a kill during a handler",
            3,
            &[payment().during(KillInHandler).times(2), call().during(KillInHandler).times(2)],
        ),
        story("a kill during a check", 3, &[call().during(KillInCheck).times(3)]),
        story(
            "a used-up quota in an outage",
            10,
            &[
                call().times(10),
                call().gets(429).nearest(10, 0).times(1),
                // The last node may still be the leader for a moment.
                Step { statuses: vec![429, 503], ..call() }.during(MajorityDown).times(1),
                call().during(AllDown).gets(503).times(2),
            ],
        ),
    ]
}

/// Returns a request whose handler reports [`COST`] and responds with 200.
fn call() -> Step {
    Step {
        stage: Stage::Healthy,
        then: "200",
        reports_cost: true,
        is_by_ann: false,
        idempotency_key: None,
        body: "{}",
        statuses: vec![200],
        nearest: None,
    }
}

fn error(then: &'static str) -> Step {
    Step { then, reports_cost: false, ..call() }
}

impl Step {
    /// Returns whether the handler refuses the caller's credentials, or fails.
    pub fn does_no_work(&self) -> bool {
        matches!(self.then, "401" | "503" | "crash")
    }

    fn during(self, stage: Stage) -> Step {
        Step { stage, ..self }
    }

    fn by_ann(self) -> Step {
        Step { is_by_ann: true, ..self }
    }

    fn key(self, key: &str) -> Step {
        Step { idempotency_key: Some(key.to_owned()), ..self }
    }

    fn body(self, body: &'static str) -> Step {
        Step { body, ..self }
    }

    fn gets(self, status: u16) -> Step {
        Step { statuses: vec![status], ..self }
    }

    fn nearest(self, limit: u64, remaining: u64) -> Step {
        Step { nearest: Some((limit, remaining)), ..self }
    }

    fn times(self, count: usize) -> Vec<Step> {
        vec![self; count]
    }
}
