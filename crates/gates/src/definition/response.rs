//! Serializes a stored gate for API responses, with warnings for its owner.

use onceward_core::{
    gates::{CostEstimate, CostSource, GateSpec, HostHeader, JwtKeys, JwtSpec, LimitSpec, PathMatching, RouteSpec},
    idempotency::OnLeaseExpiry,
};
use serde::Serialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::{
    identify::IdentifyOut,
    receive::{ReceiveOut, SecretMasker},
};
use crate::jwt::keys::KeySet;

/// Returns warnings about gate behaviour that is probably unintended, one sentence each.
pub fn warnings(spec: &GateSpec) -> Vec<String> {
    let mut warnings = spec.warnings();
    if let Some(JwtSpec { keys: JwtKeys::Given(json), .. }) = &spec.jwt {
        let set = KeySet::parse(json.as_bytes()).unwrap_or_default();
        let for_others = set.non_signing.iter().map(|at| format!("keys[{at}] is not for signatures"));
        warnings.extend(for_others.chain(set.unusable).map(|why| format!("jwt.jwks has a key that is skipped: {why}")));
    }
    warnings
}

/// A stored gate.
#[derive(Serialize, ToSchema)]
#[schema(as = Gate)]
pub struct GateAnswerBody {
    name: String,
    revision: u64,
    /// The first upstream.
    upstream: String,
    /// All upstreams, if there are several.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    upstreams: Vec<String>,
    /// Absent if it is `client`.
    #[serde(skip_serializing_if = "Option::is_none")]
    host_header: Option<&'static str>,
    hosts: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    account: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    identify: Option<IdentifyOut>,
    #[serde(skip_serializing_if = "Option::is_none")]
    jwt: Option<JwtOut>,
    paths: &'static str,
    /// Absent if it is true.
    #[serde(skip_serializing_if = "Option::is_none")]
    guesses: Option<bool>,
    /// Absent if it was not set.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_header: Option<String>,
    #[schema(value_type = Option<serde_json::Value>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    refusal: Option<Box<RawValue>>,
    cors_origins: Vec<String>,
    routes: Vec<RouteOut>,
    /// Nodes that the cluster can't reach now. They get the gate as soon as it can.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pending_nodes: Vec<u16>,
    /// Gate behaviour that is probably unintended.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = GateJwtOut)]
pub struct JwtOut {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Object, required = false)]
    jwks: Option<serde_json::Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    jwks_url: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    issuer: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    audience: Option<String>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = GateRouteOut)]
pub struct RouteOut {
    path: String,
    /// Empty: all.
    methods: Vec<String>,
    exempt: bool,
    /// `true` or a plan's name. Absent if the route admits only callers with credentials, or the gate has none to verify.
    #[serde(skip_serializing_if = "Option::is_none")]
    anonymous: Option<serde_json::Value>,
    limits: Vec<LimitOut>,
    #[serde(skip_serializing_if = "Option::is_none")]
    idempotency: Option<KeyedOut>,
    #[serde(skip_serializing_if = "Option::is_none")]
    receive: Option<ReceiveOut>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timeout_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    connect_timeout_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    idle_timeout_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    read_on_ms: Option<u64>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = GateLimitOut)]
pub struct LimitOut {
    policy: String,
    key: String,
    cost: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    plan: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    settle: Option<&'static str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    counts: Vec<u16>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    resets: Vec<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    estimate: Option<EstimateOut>,
    #[serde(skip_serializing_if = "Option::is_none")]
    include_usage: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    background: Option<bool>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = GateEstimateOut)]
pub struct EstimateOut {
    from: Vec<String>,
    min: u64,
    max: u64,
}

#[derive(Serialize, ToSchema)]
#[schema(as = GateIdempotencyOut)]
pub struct KeyedOut {
    required: bool,
    on_lease_expiry: &'static str,
    events: Vec<String>,
    frees: Vec<u16>,
    timeout_ms: u64,
    ttl_ms: u64,
}

impl GateAnswerBody {
    pub fn new(gate: &onceward_core::system::Gate, masks: SecretMasker<'_>, pending_nodes: Vec<u16>) -> GateAnswerBody {
        let spec = gate.spec.clone();
        GateAnswerBody {
            name: gate.name.to_string(),
            revision: gate.revision,
            warnings: warnings(&spec),
            upstreams: match spec.options.further_upstreams.is_empty() {
                true => Vec::new(),
                false => spec.upstream_urls().map(str::to_owned).collect(),
            },
            upstream: spec.upstream,
            host_header: (spec.options.host_header == HostHeader::Upstream).then_some("upstream"),
            hosts: spec.hosts,
            account: spec.account.map(String::from),
            identify: spec.options.identify.map(IdentifyOut::from),
            jwt: spec.jwt.map(|jwt| {
                let (jwks, jwks_url) = match jwt.keys {
                    JwtKeys::Given(keys) => (serde_json::from_str(&keys).ok(), None),
                    JwtKeys::Url(url) => (None, Some(url)),
                };
                JwtOut { jwks, jwks_url, issuer: jwt.issuer, audience: jwt.audience }
            }),
            paths: match spec.paths {
                PathMatching::Any => "any",
                PathMatching::Rails => "rails",
                PathMatching::Exact => "exact",
            },
            guesses: spec.options.never_guesses.then_some(false),
            key_header: spec.options.key_header,
            refusal: spec.options.refusal.and_then(|template| RawValue::from_string(template.into()).ok()),
            cors_origins: spec.cors_origins,
            routes: spec.routes.into_iter().map(|route| RouteOut::new(&gate.spec, route, masks)).collect(),
            pending_nodes,
        }
    }
}

impl RouteOut {
    fn new(gate: &GateSpec, route: RouteSpec, masks: SecretMasker<'_>) -> RouteOut {
        let anonymous = match &route.anonymous {
            Some(anonymous) => Some(anonymous.plan.as_ref().map_or(true.into(), |plan| plan.as_str().into())),
            None => (!route.reads_caller() && gate.skips_authentication_on(&route)).then(|| true.into()),
        };
        let limit = |limit: LimitSpec| LimitOut {
            policy: limit.policy.to_string(),
            key: limit.key.into(),
            cost: limit.cost,
            plan: limit.options.plan.map(String::from),
            settle: limit.options.settle.map(CostSource::as_str),
            counts: limit.options.counts,
            resets: limit.options.resets,
            estimate: limit.options.tokens.estimate.map(|CostEstimate { from, min, max }| EstimateOut {
                from: from.into_iter().map(String::from).collect(),
                min,
                max,
            }),
            include_usage: limit.options.tokens.include_usage,
            background: limit.options.tokens.background,
        };
        RouteOut {
            path: route.path.into(),
            methods: route.methods,
            exempt: route.exempt,
            anonymous,
            limits: route.limits.into_iter().map(limit).collect(),
            idempotency: route.idempotency.map(|keyed| KeyedOut {
                required: keyed.required,
                on_lease_expiry: match keyed.on_lease_expiry {
                    OnLeaseExpiry::Hold => "hold",
                    OnLeaseExpiry::Takeover => "takeover",
                },
                events: keyed.events.iter().map(|name| name.as_str().to_owned()).collect(),
                frees: keyed.frees,
                timeout_ms: keyed.timeout_ms,
                ttl_ms: keyed.ttl_ms,
            }),
            receive: route.receive.map(|spec| ReceiveOut::new(*spec, masks)),
            timeout_ms: route.timeouts.response_ms,
            connect_timeout_ms: route.timeouts.connect_ms,
            idle_timeout_ms: route.timeouts.idle_ms,
            read_on_ms: route.timeouts.read_on_ms,
        }
    }
}
