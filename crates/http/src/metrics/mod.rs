//! Metrics in the Prometheus text format, named `onceward_*`: the counters of the front ends, and those of the node
//! itself.

mod dispatch;
mod node;
mod policies;

use std::{fmt, time::Duration};

use axum::http::StatusCode;
use onceward_dispatch::DispatchStats;
use onceward_shard::{CheckDecision, NodeStats};
use prometheus_client::{
    encoding::{
        EncodeLabelSet, EncodeLabelValue, LabelValueEncoder,
        text::{encode_eof, encode_registry},
    },
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::Registry,
};

use self::policies::PolicyCounters;
use crate::Operation;

/// The method and path label of requests that matched no operation.
const NO_OPERATION: &str = "none";

/// The buckets of the latency histograms, from half a millisecond on a quiet node up to the default timeout.
const LATENCY_BOUNDS_S: [f64; 12] = [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5];

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OperationLabels {
    method: &'static str,
    path: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    method: &'static str,
    path: &'static str,
    class: StatusClass,
}

/// A status class as a metric label: `2xx`, `4xx` or `5xx`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct StatusClass(u16);

impl EncodeLabelValue for StatusClass {
    fn encode(&self, encoder: &mut LabelValueEncoder) -> Result<(), fmt::Error> {
        match self.0 {
            2 => "2xx",
            4 => "4xx",
            5 => "5xx",
            _ => "other",
        }
        .encode(encoder)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OutcomeLabels {
    outcome: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DegradedLabels {
    degraded: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ShadowLabels {
    policy: String,
    outcome: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct GateLabels {
    gate: String,
    outcome: &'static str,
}

#[derive(Debug, Clone, Hash, PartialEq, Eq, EncodeLabelSet)]
struct InboxLabels {
    inbox: String,
    outcome: &'static str,
}

/// The Prometheus metrics that the front ends record.
pub struct Metrics {
    registry: Registry,
    requests: Family<RequestLabels, Counter>,
    durations: Family<OperationLabels, Histogram>,
    rejected: Family<OperationLabels, Counter>,
    checks: Family<OutcomeLabels, Counter>,
    policies: PolicyCounters,
    degraded: Family<DegradedLabels, Counter>,
    shadows: Family<ShadowLabels, Counter>,
    begins: Family<OutcomeLabels, Counter>,
    completions: Family<OutcomeLabels, Counter>,
    messages: Family<OutcomeLabels, Counter>,
    gates: Family<OutcomeLabels, Histogram>,
    gate_callers: Family<GateLabels, Counter>,
    gate_costs: Family<OutcomeLabels, Counter>,
    identifications: Family<OutcomeLabels, Counter>,
    received: Family<InboxLabels, Counter>,
    envoy: Family<OutcomeLabels, Histogram>,
    unknown_domains: Family<[(&'static str, String); 1], Counter>,
    certificates: Family<[(&'static str, String); 1], Gauge>,
    pub refused_in_flight: Counter,
    pub refused_bodies: Counter,
    pub refused_connections: Counter,
    pub evicted_connections: Counter,
    pub backups_failed: Counter,
    pub gate_settlements_failed: Counter,
    /// This counter has no labels, so that it exists before its first increase, and an alert can see that increase.
    pub received_too_large: Counter,
}

impl Default for Metrics {
    fn default() -> Metrics {
        let mut registry = Registry::with_prefix("onceward");
        let requests = Family::<RequestLabels, Counter>::default();
        registry.register(
            "http_requests",
            "Requests served, by operation and status class. Each line of a batch also counts as its single call",
            requests.clone(),
        );
        let durations = Family::<OperationLabels, Histogram>::new_with_constructor(|| Histogram::new(LATENCY_BOUNDS_S));
        registry.register(
            "http_request_duration_seconds",
            "Time from a request's head to its response, by operation",
            durations.clone(),
        );
        let rejected = Family::<OperationLabels, Counter>::default();
        registry.register(
            "http_rejected_requests",
            "Requests and lines of batches that had a wrong token, or got a 4xx other than 409 and 429, as for an \
             unknown policy, by operation",
            rejected.clone(),
        );
        let policies = PolicyCounters::register(&mut registry);
        let checks = Family::<OutcomeLabels, Counter>::default();
        registry.register("checks", "Decisions on limits, by outcome", checks.clone());
        let degraded = Family::<DegradedLabels, Counter>::default();
        registry.register("checks_degraded", "Check items decided by on_unavailable, by decision", degraded.clone());
        let shadows = Family::<ShadowLabels, Counter>::default();
        registry.register(
            "shadow_checks",
            "Check items under a policy with `shadow`, by policy and outcome: allowed, would_refuse or failed",
            shadows.clone(),
        );
        let begins = Family::<OutcomeLabels, Counter>::default();
        registry.register("idempotency_begins", "Responses to begin, by outcome", begins.clone());
        let completions = Family::<OutcomeLabels, Counter>::default();
        registry.register("idempotency_completions", "Responses to complete, by outcome", completions.clone());
        let messages = Family::<OutcomeLabels, Counter>::default();
        registry.register("webhook_messages", "Responses to standalone publish calls, by outcome", messages.clone());
        let gates = Family::<OutcomeLabels, Histogram>::new_with_constructor(|| Histogram::new(LATENCY_BOUNDS_S));
        registry.register(
            "gate_request_duration_seconds",
            "Time from request headers to response headers at a gate, by outcome: passed, replayed, received, or the \
             error code",
            gates.clone(),
        );
        let gate_callers = Family::<GateLabels, Counter>::default();
        registry.register(
            "gate_callers",
            "Requests whose route asks who calls, by gate and outcome: known, or unknown (401)",
            gate_callers.clone(),
        );
        let gate_costs = Family::<OutcomeLabels, Counter>::default();
        registry.register(
            "gate_costs",
            "Gate calls whose limit has `settle`, by outcome: reported, missing, invalid or interrupted. The last \
             three cost the usage so far (counting unreported text), but at least the smaller of `cost` and the \
             estimate. If the gate stops reading after the client disconnects, they cost at least the estimate",
            gate_costs.clone(),
        );
        let identifications = Family::<OutcomeLabels, Counter>::default();
        registry.register(
            "gate_identifications",
            "Credentials that a gate looked up with `identify`, by outcome: known, unknown, failed, or limited before \
             the call",
            identifications.clone(),
        );
        let gate_settlements_failed = Counter::default();
        registry.register(
            "gate_settlements_failed",
            "Calls through a gate whose leases could not be settled before they expired",
            gate_settlements_failed.clone(),
        );
        let received = Family::<InboxLabels, Counter>::default();
        registry.register(
            "received_requests",
            "Requests to the routes that receive webhooks, by inbox and outcome: stored, duplicate, handshake, passed, \
             wrong_header, wrong_secret, wrong_time, too_large or failed",
            received.clone(),
        );
        let received_too_large = Counter::default();
        registry.register(
            "received_too_large",
            "Webhooks that a gate has refused because their bodies are over 3 MiB, so that their events may be lost",
            received_too_large.clone(),
        );
        let envoy = Family::<OutcomeLabels, Histogram>::new_with_constructor(|| Histogram::new(LATENCY_BOUNDS_S));
        registry.register(
            "envoy_request_duration_seconds",
            "Latency of Envoy calls, by outcome: ok, over_limit, too_large, overloaded or error",
            envoy.clone(),
        );
        let unknown_domains = Family::default();
        registry.register(
            "envoy_unknown_domain",
            "Envoy calls for a domain that has no limits here, by domain. After 32 domains, the label is empty",
            unknown_domains.clone(),
        );
        let refused_in_flight = Counter::default();
        registry.register(
            "http_refused_in_flight",
            "Requests refused because too many were in flight",
            refused_in_flight.clone(),
        );
        let refused_bodies = Counter::default();
        registry.register(
            "http_refused_bodies",
            "Requests refused because too many large bodies were in memory",
            refused_bodies.clone(),
        );
        let backups_failed = Counter::default();
        registry.register(
            "backups_failed",
            "Scheduled backups that failed on this node, or after which it could not delete old ones",
            backups_failed.clone(),
        );
        let refused_connections = Counter::default();
        registry.register(
            "http_refused_connections",
            "Connections refused because too many were open",
            refused_connections.clone(),
        );
        let evicted_connections = Counter::default();
        registry.register(
            "http_evicted_connections",
            "Connections without a whole request that were closed to make room for others",
            evicted_connections.clone(),
        );
        let certificates = Family::default();
        registry.register(
            "certificate_expiry_timestamp_seconds",
            "Unix time at which the first of the certificates in use expires, by the setting that names their file",
            certificates.clone(),
        );
        Metrics {
            registry,
            certificates,
            requests,
            durations,
            rejected,
            checks,
            policies,
            degraded,
            shadows,
            begins,
            completions,
            messages,
            gates,
            gate_callers,
            gate_costs,
            identifications,
            gate_settlements_failed,
            received,
            received_too_large,
            envoy,
            unknown_domains,
            refused_in_flight,
            refused_bodies,
            refused_connections,
            evicted_connections,
            backups_failed,
        }
    }
}

impl Metrics {
    /// Counts a completed request and its latency. `operation` is the operation that it was routed to.
    pub fn record_request(&self, operation: Option<&Operation>, status: StatusCode, took: Duration) {
        let (method, path) =
            operation.map_or((NO_OPERATION, NO_OPERATION), |operation| (operation.method, operation.path));
        self.count_request(method, path, status);
        self.durations.get_or_create(&OperationLabels { method, path }).observe(took.as_secs_f64());
    }

    /// Counts a line of a batch as a request to the corresponding single call, because the batch itself gets a 200 even
    /// if all its lines fail.
    pub fn record_batch_line(&self, path: &'static str, status: StatusCode) {
        self.count_request("POST", path, status);
    }

    fn count_request(&self, method: &'static str, path: &'static str, status: StatusCode) {
        self.requests.get_or_create(&RequestLabels { method, path, class: StatusClass(status.as_u16() / 100) }).inc();
        if status.is_client_error() && ![StatusCode::CONFLICT, StatusCode::TOO_MANY_REQUESTS].contains(&status) {
            self.record_rejected(method, path);
        }
    }

    pub(crate) fn record_rejected(&self, method: &'static str, path: &'static str) {
        self.rejected.get_or_create(&OperationLabels { method, path }).inc();
    }

    /// Counts one item of a check under an enforced policy.
    pub fn record_policy_check(&self, policy: &str, is_allowed: bool) {
        self.policies.record(policy, is_allowed);
    }

    /// Counts the decision of a rate-limit check.
    pub fn record_check(&self, answer: &CheckDecision) {
        let outcome = if answer.decision.allowed { "allowed" } else { "denied" };
        self.checks.get_or_create(&OutcomeLabels { outcome }).inc();
        for degraded in answer.degraded.iter().flatten() {
            self.degraded.get_or_create(&DegradedLabels { degraded: degraded.as_str() }).inc();
        }
    }

    /// Counts the decision of a stored shadow policy.
    pub fn record_shadow_check(&self, policy: &str, outcome: &'static str) {
        self.shadows.get_or_create(&ShadowLabels { policy: policy.to_owned(), outcome }).inc();
    }

    /// Counts a response to `begin`.
    pub fn record_begin(&self, outcome: &'static str) {
        self.begins.get_or_create(&OutcomeLabels { outcome }).inc();
    }

    /// Counts a response to `complete`.
    pub fn record_completion(&self, outcome: &'static str) {
        self.completions.get_or_create(&OutcomeLabels { outcome }).inc();
    }

    /// Counts a response to a call that publishes a message.
    pub fn record_publish(&self, outcome: &'static str) {
        self.messages.get_or_create(&OutcomeLabels { outcome }).inc();
    }

    /// Counts a request at a gate, and its latency.
    pub fn record_gate_request(&self, outcome: &'static str, took: Duration) {
        self.gates.get_or_create(&OutcomeLabels { outcome }).observe(took.as_secs_f64());
    }

    /// Counts whether the upstream has reported the cost of a call through a gate.
    pub fn record_gate_cost(&self, outcome: &'static str) {
        self.gate_costs.get_or_create(&OutcomeLabels { outcome }).inc();
    }

    /// Counts whether a gate has found the account of a request.
    pub fn record_gate_caller(&self, gate: &str, outcome: &'static str) {
        self.gate_callers.get_or_create(&GateLabels { gate: gate.to_owned(), outcome }).inc();
    }

    /// Counts a gate's lookup of a caller's credentials.
    pub fn record_credential_lookup(&self, outcome: &'static str) {
        self.identifications.get_or_create(&OutcomeLabels { outcome }).inc();
    }

    /// Counts a request to a route that receives webhooks.
    pub fn record_inbox_request(&self, inbox: &str, outcome: &'static str) {
        self.received.get_or_create(&InboxLabels { inbox: inbox.to_owned(), outcome }).inc();
    }

    /// Initializes an inbox's counters to 0, so that an alert sees their first increase.
    pub fn init_inbox_counters(&self, inbox: &str) {
        for outcome in ["stored", "wrong_header", "wrong_secret", "wrong_time"] {
            self.received.get_or_create(&InboxLabels { inbox: inbox.to_owned(), outcome }).inc_by(0);
        }
    }

    /// Counts a response to Envoy, and its latency.
    pub fn record_envoy_request(&self, outcome: &'static str, took: Duration) {
        self.envoy.get_or_create(&OutcomeLabels { outcome }).observe(took.as_secs_f64());
    }

    /// Counts an Envoy request for an unknown domain. The caller must bound the number of distinct names.
    pub fn record_unknown_domain(&self, domain: &str) {
        self.unknown_domains.get_or_create(&[("domain", domain.to_owned())]).inc();
    }

    pub fn set_certificate_expiry(&self, setting: &str, unix_s: i64) {
        self.certificates.get_or_create(&[("setting", setting.to_owned())]).set(unix_s);
    }

    /// Renders all metrics in the text format.
    pub fn render(&self, node: &NodeStats, dispatch: &DispatchStats) -> String {
        let mut text = String::with_capacity(16 * 1024);
        let written = encode_registry(&mut text, &self.registry)
            .and_then(|()| encode_registry(&mut text, &node::build_registry(node)))
            .and_then(|()| encode_registry(&mut text, &dispatch::build_registry(dispatch)))
            .and_then(|()| encode_registry(&mut text, &dispatch::build_inbox_registry(&dispatch.backlogs)))
            .and_then(|()| encode_eof(&mut text));
        written.expect("a string takes all that is written");
        text
    }
}
