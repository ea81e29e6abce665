//! Parses and validates the JSON body that defines a gate.

use std::{collections::BTreeSet, fmt::Display};

use axum::http::HeaderName;
use onceward_core::{
    gates::{
        ANY_HOST, ANY_ORIGIN, Anonymous, CostEstimate, CostSource, GateName, GateOptions, GateSpec, HostHeader,
        IdempotencySpec, JwtKeys, JwtSpec, KeyTemplate, LimitOptions, LimitSpec, PathMatching, PathPattern,
        RefusalTemplate, RouteSpec, RouteTimeouts, TokenOptions,
        bounds::{
            CALL_MS_DEFAULT, CALL_MS_MAX, CALL_MS_MIN, COUNTS_MAX, ESTIMATE_PARTS_MAX, EVENTS_MAX, HOSTS_MAX,
            LIMITS_MAX, METHODS_MAX, ROUTES_MAX, UPSTREAMS_MAX,
        },
    },
    idempotency::{OnLeaseExpiry, bounds::TTL_MS_DEFAULT},
    limits::PolicyName,
    system::Gate,
    webhooks::Name,
};
use onceward_http::{
    REQUEST_ID,
    json::{BoundedList, Field, FromJson, Object, RawObject, Validator, object, read_object, truncate_for_error},
    problem::Problem,
};
use onceward_settings::parse_origin;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::{
    WrittenGate,
    identify::IdentifyBody,
    receive::{ReceiveBody, SecretContext},
};
use crate::{jwt::keys::KeySet, request::headers::passes_unchanged, upstreams::UpstreamClient};

/// The most entries in `cors_origins`. An upstream that needs more should handle CORS itself.
const ORIGINS_MAX: usize = 100;
/// The most entries in `frees`, the statuses that mean the upstream did nothing.
const FREES_MAX: usize = 32;
const COST_SOURCES: &str = r#""header", "openai", "anthropic" or "gemini""#;
pub(super) const MILLISECONDS: &str = "a whole number of milliseconds";

#[derive(ToSchema)]
#[schema(as = GateRequest)]
pub struct GateBody {
    /// The upstream's URL, without a path: `http://127.0.0.1:8080`. `gates.upstreams` in the settings must allow it.
    /// Required, unless there is `upstreams`.
    #[schema(value_type = String, required = false)]
    upstream: Field<String>,
    /// Several upstreams, used round-robin. A request goes to the next one if nothing of it could be sent.
    #[schema(value_type = Vec<String>, required = false, max_items = 32)]
    upstreams: Field<BoundedList<String, UPSTREAMS_MAX>>,
    /// Which `Host` header the upstream gets: `client` (default) or `upstream`.
    #[schema(value_type = String, required = false)]
    host_header: Field<String>,
    /// The hostnames that clients use for your API, without ports. `*.example.com` matches all subdomains. Default:
    /// `*`, all that no other gate has.
    #[schema(value_type = Vec<String>, required = false)]
    hosts: Field<BoundedList<String, HOSTS_MAX>>,
    /// The caller's identity, as a template: `{header.x-api-key|hash}` for a static API key, `{claim.sub}` for a JWT,
    /// or a header that an authenticating proxy writes. It must stay the same as long as the customer is the same.
    #[schema(value_type = String, required = false)]
    account: Field<String>,
    /// Instead of `account`: the gate calls your API to look up an API key's account.
    #[schema(value_type = IdentifyBody, required = false)]
    identify: Field<Object<IdentifyBody>>,
    /// Which JSON Web Tokens are accepted.
    #[schema(value_type = JwtBody, required = false)]
    jwt: Field<Object<JwtBody>>,
    /// `any` (default): all spellings of a path are the same, and those that servers read in different ways are
    /// refused. `rails`: the same, and a path with any suffix is billed as the route without it. `exact`: the upstream
    /// distinguishes them.
    #[schema(value_type = String, required = false)]
    paths: Field<String>,
    /// Default: true. With false, a request has only its own path, method and keys, and not also those that frameworks
    /// like Rails may read in it.
    #[schema(value_type = bool, required = false)]
    guesses: Field<bool>,
    /// The header that has the idempotency key, such as `X-Idempotency-Key`. No other is read. Default:
    /// `Idempotency-Key`.
    #[schema(value_type = String, required = false, max_length = 128)]
    key_header: Field<String>,
    /// The JSON body of the gate's own 429, with placeholders like `{refusal.retry_after}` in its strings.
    #[schema(value_type = serde_json::Value, required = false)]
    refusal: Field<Box<RawValue>>,
    /// Origins of web pages that may read the gate's responses, like `https://shop.example.com` or
    /// `https://*.example.com`. `*` allows all, but without cookies.
    #[schema(value_type = Vec<String>, required = false)]
    cors_origins: Field<BoundedList<String, ORIGINS_MAX>>,
    /// The first matching route applies.
    #[schema(value_type = Vec<RouteBody>, min_items = 1, max_items = 200)]
    routes: Field<BoundedList<Object<RouteBody>, ROUTES_MAX>>,
    /// Must be the name in the path. This field and the next three exist so that the `GET` response can be sent back
    /// unchanged.
    #[schema(value_type = String, required = false)]
    name: Field<String>,
    /// Ignored: the cluster assigns revisions.
    #[schema(value_type = u64, required = false)]
    revision: Field<u64>,
    /// Ignored.
    #[schema(value_type = Vec<u16>, required = false)]
    pending_nodes: Field<BoundedList<u64, 0>>,
    /// Ignored.
    #[schema(value_type = Vec<String>, required = false)]
    warnings: Field<BoundedList<String, 0>>,
}

#[derive(ToSchema)]
#[schema(as = GateJwt)]
pub struct JwtBody {
    /// The public keys (a JWK Set).
    #[schema(value_type = Object, required = false)]
    jwks: Field<RawObject>,
    /// Where the keys are, instead of `jwks`. `gates.upstreams` in the settings must allow the server.
    #[schema(value_type = String, required = false)]
    jwks_url: Field<String>,
    /// The `iss` that JWTs must have.
    #[schema(value_type = String, required = false)]
    issuer: Field<String>,
    /// The `aud` that JWTs must have. Without it, they must have none.
    #[schema(value_type = String, required = false)]
    audience: Field<String>,
}

#[derive(ToSchema)]
#[schema(as = GateRoute)]
pub struct RouteBody {
    /// `/users/{id}/orders`. `*` matches any segment, and a trailing `/**` everything below.
    #[schema(value_type = String)]
    path: Field<String>,
    /// Default: all; with `receive`, what the provider sends. GET includes HEAD.
    #[schema(value_type = Vec<String>, required = false)]
    methods: Field<BoundedList<String, METHODS_MAX>>,
    /// Must be true if the route has neither limits, idempotency nor receive.
    #[schema(value_type = bool, required = false)]
    exempt: Field<bool>,
    /// `true` admits callers without credentials, and counts them by address. A plan's name also gives them that plan.
    /// Without it, a request that lacks a part of a quota's key is refused. In a gate with `jwt` or `identify`, a route whose limits read no account or claim must have it.
    #[schema(value_type = serde_json::Value, required = false)]
    anonymous: Field<AnonymousBody>,
    /// All of them must allow the request.
    #[schema(value_type = Vec<LimitBody>, required = false, max_items = 16)]
    limits: Field<BoundedList<Object<LimitBody>, LIMITS_MAX>>,
    #[schema(value_type = KeyedBody, required = false)]
    idempotency: Field<Object<KeyedBody>>,
    /// The route receives webhooks: it verifies them, stores each once, and forwards them to the upstream, with
    /// retries.
    #[schema(value_type = ReceiveBody, required = false)]
    receive: Field<Object<ReceiveBody>>,
    /// How long the upstream may be idle before its response begins. Default: 60000, or `idempotency.timeout_ms` if
    /// that is more.
    #[schema(value_type = u64, required = false, minimum = 100, maximum = 3_600_000)]
    timeout_ms: Field<u64>,
    /// The connect timeout for each upstream. Default: 5000.
    #[schema(value_type = u64, required = false, minimum = 100, maximum = 3_600_000)]
    connect_timeout_ms: Field<u64>,
    /// The idle timeout within the upstream's response body. Default: no limit; with a key, `idempotency.timeout_ms`.
    #[schema(value_type = u64, required = false, minimum = 100, maximum = 3_600_000)]
    idle_timeout_ms: Field<u64>,
    /// How long a call with a slot or an estimate continues after its client disconnects. Default: the route's
    /// `timeout_ms`.
    #[schema(value_type = u64, required = false, minimum = 0, maximum = 3_600_000)]
    read_on_ms: Field<u64>,
}

enum AnonymousBody {
    Flag(bool),
    Plan(String),
}

impl FromJson<'_> for AnonymousBody {
    const WHAT: &'static str = "true, false or the name of a plan";

    fn from_bool(flag: bool) -> Option<Self> {
        Some(AnonymousBody::Flag(flag))
    }

    fn from_text(text: &str) -> Option<Self> {
        Some(text.parse().map_or_else(|_| AnonymousBody::Plan(text.to_owned()), AnonymousBody::Flag))
    }
}

#[derive(ToSchema)]
#[schema(as = GateLimit)]
pub struct LimitBody {
    #[schema(value_type = String)]
    policy: Field<String>,
    /// The key in the policy, as a template of `{account}`, `{client}`, `{method}`, `{route}`, `{path.NAME}`,
    /// `{header.NAME}`, `{query.NAME}`, `{cookie.NAME}`, `{body.NAME}` and `{claim.NAME}`. Filters:
    /// `{body.email|trim|lower}`, `|nfkc`, `|hash`, `|credential`, and `{path.id|stem}`, which cuts a suffix at the
    /// first dot. `{claim.org.id}` and `{body.user.email}` are nested values. A missing part is replaced by the client's address.
    #[schema(value_type = String)]
    key: Field<String>,
    /// Default: 1. With `settle`, it is the estimate, and the cost of a successful call that reports no usage.
    #[schema(value_type = u64, required = false, minimum = 1, maximum = 1_000_000_000_000_u64)]
    cost: Field<u64>,
    /// The name of a plan, a claim like `{claim.plan}`, or a header like `{header.x-plan}`, which is accepted only from
    /// a trusted proxy. If it is missing or unknown, the key's assigned plan applies, or else the default.
    #[schema(value_type = String, required = false)]
    plan: Field<String>,
    /// Where the response reports the actual cost: `header` (`Onceward-Cost`), or the usage of `openai`, `anthropic` or
    /// `gemini`.
    #[schema(value_type = String, required = false)]
    settle: Field<String>,
    /// The cost is refunded if the response has none of these statuses. Default: all statuses count.
    #[schema(value_type = Vec<u16>, required = false, min_items = 1, max_items = 64)]
    counts: Field<BoundedList<u64, COUNTS_MAX>>,
    /// A response with one of these statuses clears the key, as after a login. All other statuses count. Only for
    /// rates.
    #[schema(value_type = Vec<u16>, required = false, min_items = 1, max_items = 64)]
    resets: Field<BoundedList<u64, COUNTS_MAX>>,
    /// With `settle`: the estimate comes from the request. A request that has none of its parts reserves `cost`.
    #[schema(value_type = EstimateBody, required = false)]
    estimate: Field<Object<EstimateBody>>,
    /// With `openai`: the gate requests a stream's usage, and hides it from a client that didn't. Default: true on
    /// paths that end in `/completions`. Set it to false for a server that refuses `stream_options`.
    #[schema(value_type = bool, required = false)]
    include_usage: Field<bool>,
    /// With `openai`: true admits requests with `"background": true`. Their responses have no usage, so they pay only
    /// `cost`. Default: false.
    #[schema(value_type = bool, required = false)]
    background: Field<bool>,
}

#[derive(ToSchema)]
#[schema(as = GateEstimate)]
pub struct EstimateBody {
    /// Parts like `{body.max_tokens}`. The largest is used, and anything but a positive number counts as `max`.
    #[schema(value_type = Vec<String>, min_items = 1, max_items = 4)]
    from: Field<BoundedList<String, ESTIMATE_PARTS_MAX>>,
    /// Default: 1.
    #[schema(value_type = u64, required = false, minimum = 1, maximum = 1_000_000_000_000_u64)]
    min: Field<u64>,
    #[schema(value_type = u64, minimum = 1, maximum = 1_000_000_000_000_u64)]
    max: Field<u64>,
}

#[derive(ToSchema)]
#[schema(as = GateIdempotency)]
pub struct KeyedBody {
    /// Refuse requests without an idempotency key: POST and PATCH, or those in `methods`. Default: false.
    #[schema(value_type = bool, required = false)]
    required: Field<bool>,
    /// What happens if the upstream call's outcome is unknown. `hold` (default): an operator decides, and retries get
    /// 409. `takeover`: the next retry calls the upstream again, which must tolerate that.
    #[schema(value_type = String, required = false)]
    on_lease_expiry: Field<String>,
    /// Narrows the types that responses may publish with the header `Onceward-Event`. Default: any. Publishing needs
    /// `required`.
    #[schema(value_type = Vec<String>, required = false)]
    events: Field<BoundedList<String, EVENTS_MAX>>,
    /// Statuses that mean the upstream did nothing: the key is free again. Default: 401 and 429. It may include 503,
    /// but not 502 or 504. 307 and 308 always free the key.
    #[schema(value_type = Vec<u16>, required = false)]
    frees: Field<BoundedList<u64, FREES_MAX>>,
    /// How long the upstream may take to begin its response, and again for a body that isn't a stream. The client
    /// then gets 504. With `hold`, the gate still stores a response that comes within ten more minutes. Default: the
    /// route's `timeout_ms`, or 30000.
    #[schema(value_type = u64, required = false, minimum = 100, maximum = 600_000)]
    timeout_ms: Field<u64>,
    /// How long retries get the stored response. Default: 86400000 (a day).
    #[schema(value_type = u64, required = false, minimum = 1_000, maximum = 31_536_000_000_u64)]
    ttl_ms: Field<u64>,
}

object!(GateBody {
    upstream,
    upstreams,
    host_header,
    hosts,
    account,
    jwt,
    paths,
    guesses,
    key_header,
    refusal,
    cors_origins,
    routes,
    name,
    revision,
    pending_nodes,
    warnings,
    identify
});
object!(JwtBody { jwks, jwks_url, issuer, audience });
object!(RouteBody {
    path,
    methods,
    exempt,
    anonymous,
    limits,
    idempotency,
    receive,
    timeout_ms,
    connect_timeout_ms,
    idle_timeout_ms,
    read_on_ms
});
object!(LimitBody { policy, key, cost, plan, settle, counts, resets, estimate, include_usage, background });
object!(EstimateBody { from, min, max });
object!(KeyedBody { required, on_lease_expiry, events, frees, timeout_ms, ttl_ms });

/// Parses and validates the body of a write to the gate `name`.
pub fn parse(
    upstreams: &UpstreamClient,
    secrets: SecretContext<'_>,
    name: &GateName,
    body: &[u8],
) -> Result<WrittenGate, Problem> {
    let mut parser = GateParser { validator: Validator::default(), secrets, paths_without_inbox: Vec::new() };
    let body: GateBody = read_object(body, &mut parser.validator)?;
    if let Some(other) = parser.optional(body.name, "name", "a string").filter(|other| other != name.as_str()) {
        let message =
            format!("must be {:?} as in the path, or left out, not {:?}", name.as_str(), truncate_for_error(&other));
        parser.validator.reject("name", message);
    }
    parser.optional(body.revision, "revision", "a whole number");
    parser.optional(body.pending_nodes, "pending_nodes", "a list of nodes");
    parser.optional(body.warnings, "warnings", "a list of texts");

    let mut servers = parser.parse_upstreams(upstreams, body.upstream, body.upstreams).into_iter();
    let host_headers = [("client", HostHeader::Client), ("upstream", HostHeader::Upstream)];
    let host_header = parser.one_of(body.host_header, "host_header", &host_headers);
    let hosts = match body.hosts {
        Field::Absent | Field::Null => vec![ANY_HOST.to_owned()],
        given => parser.string_list(given, "hosts", "a list of names"),
    };
    let account = parser.optional(body.account, "account", "a template like \"{header.x-api-key|hash}\"");
    let account = account.and_then(|text| parser.ok_or_record_error("account", KeyTemplate::parse(&text)));
    let jwt = parser.optional(body.jwt, "jwt", "an object").and_then(|jwt| parser.parse_jwt(upstreams, jwt));
    let paths = parser.one_of(
        body.paths,
        "paths",
        &[("any", PathMatching::Any), ("rails", PathMatching::Rails), ("exact", PathMatching::Exact)],
    );
    let cors_origins = parser.string_list(body.cors_origins, "cors_origins", "a list of origins");
    for (at, text) in cors_origins.iter().enumerate() {
        if text != ANY_ORIGIN && parse_origin(text).is_none_or(|url| url.origin().ascii_serialization() != *text) {
            let message = "must be an origin as browsers write it, like \"https://shop.example.com\", or \"*\"";
            parser.validator.reject(format!("cors_origins[{at}]"), message);
        }
    }
    let routes = parser.required(body.routes, "routes", "a list of 1 to 200 routes");
    let routes =
        parser.object_list(routes, "routes").into_iter().filter_map(|(at, route)| parser.parse_route(&at, route));
    let mut routes: Vec<_> = routes.collect();
    parser.inherit_inboxes(&mut routes);
    parser.secrets.inherit_secret_history(&mut routes);
    let upstream = servers.next();
    let identify =
        parser.optional(body.identify, "identify", "an object").and_then(|it| parser.parse_identify(upstreams, it));
    let never_guesses = parser.optional(body.guesses, "guesses", "true or false") == Some(false);
    if never_guesses && paths == PathMatching::Rails {
        parser.validator.reject("guesses", "can't be false if paths is \"rails\", which asks for more guesses");
    }
    let key_header = parser.optional(body.key_header, "key_header", "the name of a header");
    // The gate writes `X-Request-Id` too, but keeps a client's id if it is well formed.
    let is_changed = |name: HeaderName| name != REQUEST_ID && !passes_unchanged(&name);
    if key_header.as_ref().is_some_and(|name| name.parse().is_ok_and(is_changed)) {
        parser.validator.reject("key_header", "must not be a header that the gate removes or writes itself");
    }
    let refusal = parser.optional(body.refusal, "refusal", "an object or a list");
    let refusal = refusal.and_then(|json| parser.ok_or_record_error("refusal", RefusalTemplate::parse(json.get())));
    let further_upstreams = servers.collect();
    let options = GateOptions { further_upstreams, host_header, identify, never_guesses, key_header, refusal };
    let spec =
        upstream.map(|upstream| GateSpec { upstream, hosts, account, jwt, paths, cors_origins, routes, options });
    let mut spec = parser.validator.finish(spec)?;
    match [spec.check(), spec.take_anonymous_statements()].concat() {
        errors if errors.is_empty() => Ok(WrittenGate {
            gate: Gate { name: name.clone(), spec, revision: 0 },
            paths_without_inbox: parser.paths_without_inbox,
        }),
        errors => Err(Problem::invalid_fields(errors)),
    }
}

pub(super) struct GateParser<'r> {
    pub validator: Validator,
    pub secrets: SecretContext<'r>,
    /// The paths of the receiving routes that name no inbox.
    pub paths_without_inbox: Vec<PathPattern>,
}

impl GateParser<'_> {
    pub(crate) fn required<'de, T: FromJson<'de>>(&mut self, field: Field<T>, at: &str, allowed: &str) -> Option<T> {
        self.validator.required(field, || at.to_owned(), allowed)
    }

    pub(crate) fn optional<'de, T: FromJson<'de>>(&mut self, field: Field<T>, at: &str, allowed: &str) -> Option<T> {
        self.validator.optional(field, || at.to_owned(), allowed)
    }

    /// Returns the parsed value, or records the error for the field at `at`.
    pub(super) fn ok_or_record_error<T, E: Display>(&mut self, at: &str, parsed: Result<T, E>) -> Option<T> {
        parsed.map_err(|error| self.validator.reject(at, error.to_string())).ok()
    }

    fn list_elements<T, const MAX: usize>(
        &mut self,
        list: Option<BoundedList<T, MAX>>,
        at: &str,
    ) -> Vec<(String, Field<T>)> {
        let list = list.unwrap_or_default();
        let count = list.count;
        let Some(all) = list.into_vec_if_within_limit() else {
            self.validator.reject(at, format!("has {count} entries; at most {MAX} are allowed"));
            return Vec::new();
        };
        all.into_iter().enumerate().map(|(number, field)| (format!("{at}[{number}]"), field)).collect()
    }

    pub(super) fn string_list<const MAX: usize>(
        &mut self,
        field: Field<BoundedList<String, MAX>>,
        at: &str,
        allowed: &str,
    ) -> Vec<String> {
        let list = self.optional(field, at, allowed);
        let list = self.list_elements(list, at);
        list.into_iter().filter_map(|(at, text)| self.required(text, &at, "a string")).collect()
    }

    /// Returns each object in a list, together with its path in the request.
    pub(super) fn object_list<T, const MAX: usize>(
        &mut self,
        list: Option<BoundedList<Object<T>, MAX>>,
        at: &str,
    ) -> Vec<(String, T)>
    where
        Object<T>: for<'de> FromJson<'de>,
    {
        let list = self.list_elements(list, at);
        let objects = list.into_iter().filter_map(|(at, field)| {
            let object = self.required(field, &at, "an object")?;
            let members = self.validator.object(object, format_args!("{at}."));
            Some((at, members))
        });
        objects.collect()
    }

    /// Reads a string field that must be one of `choices`. The first choice is the default.
    fn one_of<T: Copy>(&mut self, field: Field<String>, at: &str, choices: &[(&str, T)]) -> T {
        let allowed = Vec::from_iter(choices.iter().map(|(word, _)| format!("{word:?}"))).join(" or ");
        let Some(given) = self.optional(field, at, &allowed) else { return choices[0].1 };
        let chosen = choices.iter().find(|(word, _)| *word == given).map(|(_, choice)| *choice);
        self.ok_or_record_error(
            at,
            chosen.ok_or_else(|| format!("must be {allowed}, not {:?}", truncate_for_error(&given))),
        )
        .unwrap_or(choices[0].1)
    }

    /// Returns the origins of the gate's upstream servers from the fields `upstream` and `upstreams`. Both may be
    /// given, because a `GET` response has both.
    fn parse_upstreams(
        &mut self,
        upstreams: &UpstreamClient,
        one: Field<String>,
        all: Field<BoundedList<String, UPSTREAMS_MAX>>,
    ) -> Vec<String> {
        const URL: &str = "the URL of a server, like \"http://127.0.0.1:8080\"";
        let origin = |parser: &mut GateParser, at: &str, url: &str| {
            let server = upstreams.check_url(url).map_err(|why| format!("must be {why}"));
            parser.ok_or_record_error(at, server).map(|url| url.origin().ascii_serialization())
        };
        if matches!(&all, Field::Given(list) if list.count == 0) {
            self.validator.reject("upstreams", format!("must have 1 to {UPSTREAMS_MAX} entries, not 0"));
        }
        let all = self.string_list(all, "upstreams", "a list of URLs of servers");
        let one =
            if all.is_empty() { self.required(one, "upstream", URL) } else { self.optional(one, "upstream", URL) };
        let one = one.and_then(|url| origin(self, "upstream", &url));
        let mut servers = Vec::new();
        for (number, url) in all.iter().enumerate() {
            let at = format!("upstreams[{number}]");
            match origin(self, &at, url) {
                Some(server) if servers.contains(&server) => self.validator.reject(at, "appears twice"),
                server => servers.extend(server),
            }
        }
        match one {
            Some(one) if servers.is_empty() => servers.push(one),
            Some(one) if one != servers[0] => {
                self.validator.reject("upstream", "must be the first of upstreams, or left out");
            }
            _ => {}
        }
        servers
    }

    fn parse_jwt(&mut self, upstreams: &UpstreamClient, jwt: Object<JwtBody>) -> Option<JwtSpec> {
        let jwt = self.validator.object(jwt, "jwt.");
        let issuer = self.optional(jwt.issuer, "jwt.issuer", "a string");
        let audience = self.optional(jwt.audience, "jwt.audience", "a string");
        let given = self.optional(jwt.jwks, "jwt.jwks", "a JWK Set");
        let url = self.optional(jwt.jwks_url, "jwt.jwks_url", "a URL");
        let keys = match (given, url) {
            (Some(keys), None) => {
                let set = KeySet::parse(keys.text().as_bytes()).and_then(KeySet::require_usable_key);
                let checked = set.map_err(|why| format!("must be {why}")).and_then(|set| match set.unusable.first() {
                    Some(why) => Err(format!("has a key that can't be used: {why}")),
                    None => Ok(()),
                });
                self.ok_or_record_error("jwt.jwks", checked).map(|()| JwtKeys::Given(keys.text().to_owned()))
            }
            (None, Some(url)) => {
                let server = url.splitn(4, '/').take(3).collect::<Vec<_>>().join("/");
                let server = upstreams.check_url(&server).map_err(|why| format!("must be {why}"));
                self.ok_or_record_error("jwt.jwks_url", server).map(|_| JwtKeys::Url(url))
            }
            _ => {
                self.validator.reject("jwt", "must have jwks or jwks_url, and not both");
                None
            }
        };
        Some(JwtSpec { keys: keys?, issuer, audience })
    }

    fn parse_route(&mut self, at: &str, route: RouteBody) -> Option<RouteSpec> {
        let path = |name: &str| format!("{at}.{name}");
        let pattern = self.required(route.path, &path("path"), "a pattern like \"/users/{id}\"");
        let pattern = pattern.and_then(|text| self.ok_or_record_error(&path("path"), PathPattern::parse(&text)));
        let exempt = self.optional(route.exempt, &path("exempt"), "true or false").unwrap_or(false);
        let limits = self.optional(route.limits, &path("limits"), "a list of limits");
        let limits = self.object_list(limits, &path("limits"));
        let limits = limits.into_iter().filter_map(|(at, limit)| self.parse_limit(&at, limit)).collect();
        let timeouts = RouteTimeouts {
            response_ms: self.optional(route.timeout_ms, &path("timeout_ms"), MILLISECONDS),
            connect_ms: self.optional(route.connect_timeout_ms, &path("connect_timeout_ms"), MILLISECONDS),
            idle_ms: self.optional(route.idle_timeout_ms, &path("idle_timeout_ms"), MILLISECONDS),
            read_on_ms: self.optional(route.read_on_ms, &path("read_on_ms"), MILLISECONDS),
        };
        let call_ms = timeouts.response_ms.map_or(CALL_MS_DEFAULT, |ms| ms.clamp(CALL_MS_MIN, CALL_MS_MAX));
        let keyed = self.optional(route.idempotency, &path("idempotency"), "an object");
        let idempotency = keyed.and_then(|keyed| self.parse_idempotency(&path("idempotency"), keyed, call_ms));
        let receive = self.optional(route.receive, &path("receive"), "an object");
        let receive =
            receive.and_then(|receive| self.parse_receive(&path("receive"), receive, pattern.as_ref())).map(Box::new);
        let of_provider =
            receive.as_ref().map(|it| if it.verify_token.is_some() { &["GET", "POST"][..] } else { &["POST"] });
        let methods: Vec<String> = match route.methods {
            Field::Absent | Field::Null if of_provider.is_some() => {
                of_provider.into_iter().flatten().map(|it| (*it).to_owned()).collect()
            }
            given => self
                .string_list(given, &path("methods"), "a list like [\"POST\"]")
                .iter()
                .map(|it| it.to_ascii_uppercase())
                .collect(),
        };
        for (number, method) in methods.iter().enumerate() {
            if !(1..=32).contains(&method.len())
                || !method.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'-')
            {
                self.validator.reject(format!("{at}.methods[{number}]"), "must be a method like POST");
            }
        }
        if let Some(sent) = of_provider.filter(|sent| !sent.iter().eq(BTreeSet::from_iter(&methods))) {
            self.validator.reject(path("methods"), format!("must be {sent:?} for this provider, or be left out"));
        }
        let anonymous = match self.optional(route.anonymous, &path("anonymous"), AnonymousBody::WHAT) {
            None | Some(AnonymousBody::Flag(false)) => None,
            Some(AnonymousBody::Flag(true)) => Some(Anonymous::default()),
            Some(AnonymousBody::Plan(name)) => {
                Some(Anonymous { plan: self.ok_or_record_error(&path("anonymous"), PolicyName::parse(&name)) })
            }
        };
        Some(RouteSpec { path: pattern?, methods, exempt, limits, idempotency, timeouts, receive, anonymous })
    }

    fn parse_limit(&mut self, at: &str, limit: LimitBody) -> Option<LimitSpec> {
        let path = |name: &str| format!("{at}.{name}");
        let policy = self.required(limit.policy, &path("policy"), "the name of a policy");
        let policy = policy.and_then(|name| self.ok_or_record_error(&path("policy"), PolicyName::parse(&name)));
        let key = self.required(limit.key, &path("key"), "a template like \"{account}\" or \"{client}\"");
        let key = key.and_then(|text| self.ok_or_record_error(&path("key"), KeyTemplate::parse(&text)));
        let cost = self.optional(limit.cost, &path("cost"), "a whole number").unwrap_or(1);
        let plan = self.optional(limit.plan, &path("plan"), "the name of a plan, or a template like \"{claim.plan}\"");
        let plan = plan.and_then(|text| self.ok_or_record_error(&path("plan"), KeyTemplate::parse(&text)));
        let settle = self.optional(limit.settle, &path("settle"), COST_SOURCES).and_then(|word| {
            let source = CostSource::ALL.into_iter().find(|source| source.as_str() == word);
            self.ok_or_record_error(
                &path("settle"),
                source.ok_or_else(|| format!("must be {COST_SOURCES}, not {:?}", truncate_for_error(&word))),
            )
        });
        if matches!(&limit.counts, Field::Given(list) if list.count == 0) {
            self.validator.reject(path("counts"), "must have a status; leave it out if all statuses count");
        }
        let counts = self.parse_statuses(limit.counts, &path("counts"));
        if matches!(&limit.resets, Field::Given(list) if list.count == 0) {
            self.validator.reject(path("resets"), "must have a status; leave it out if none clears the key");
        }
        let resets = self.parse_statuses(limit.resets, &path("resets"));
        let estimate = self.optional(limit.estimate, &path("estimate"), "an object with from and max");
        let has_background = settle == Some(CostSource::OpenAi);
        let tokens = TokenOptions {
            estimate: estimate.and_then(|estimate| self.parse_estimate(&path("estimate"), estimate)),
            include_usage: self.optional(limit.include_usage, &path("include_usage"), "true or false"),
            background: self
                .optional(limit.background, &path("background"), "true or false")
                .or(has_background.then_some(false)),
        };
        Some(LimitSpec {
            policy: policy?,
            key: key?,
            cost,
            options: LimitOptions { plan, settle, counts, tokens, resets },
        })
    }

    fn parse_estimate(&mut self, at: &str, estimate: Object<EstimateBody>) -> Option<CostEstimate> {
        let estimate = self.validator.object(estimate, format_args!("{at}."));
        let path = |name: &str| format!("{at}.{name}");
        let from = self.string_list(estimate.from, &path("from"), "a list like [\"{body.max_tokens}\"]");
        let from =
            from.iter().filter_map(|text| self.ok_or_record_error(&path("from"), KeyTemplate::parse(text))).collect();
        let min = self.optional(estimate.min, &path("min"), "a whole number").unwrap_or(1);
        Some(CostEstimate { from, min, max: self.required(estimate.max, &path("max"), "a whole number")? })
    }

    fn parse_statuses<const MAX: usize>(&mut self, field: Field<BoundedList<u64, MAX>>, at: &str) -> Vec<u16> {
        let list = self.optional(field, at, "a list of statuses");
        let statuses = self.list_elements(list, at).into_iter().filter_map(|(at, field)| {
            self.validator.number(field, || at.clone(), 100..=599, "a status from 100 to 599")
        });
        statuses.map(|status| status as u16).collect()
    }

    fn parse_idempotency(&mut self, at: &str, body: Object<KeyedBody>, call_ms: u64) -> Option<IdempotencySpec> {
        const ALLOWED: &str = "\"hold\" (a person decides) or \"takeover\" (the API tolerates a repeated call)";
        let keyed = self.validator.object(body, format_args!("{at}."));
        let path = |name: &str| format!("{at}.{name}");
        let on_lease_expiry = match self.optional(keyed.on_lease_expiry, &path("on_lease_expiry"), ALLOWED).as_deref() {
            None | Some("hold") => Some(OnLeaseExpiry::Hold),
            Some("takeover") => Some(OnLeaseExpiry::Takeover),
            Some(other) => {
                let message = format!("must be {ALLOWED}, not {:?}", truncate_for_error(other));
                self.validator.reject(path("on_lease_expiry"), message);
                None
            }
        };
        let events = self.string_list(keyed.events, &path("events"), "a list of event types");
        let events =
            events.iter().filter_map(|text| self.ok_or_record_error(&path("events"), Name::parse(text))).collect();
        let frees = match keyed.frees {
            Field::Absent | Field::Null => vec![401, 429],
            given => self.parse_statuses(given, &path("frees")),
        };
        Some(IdempotencySpec {
            required: self.optional(keyed.required, &path("required"), "true or false").unwrap_or(false),
            events,
            frees,
            timeout_ms: self.optional(keyed.timeout_ms, &path("timeout_ms"), MILLISECONDS).unwrap_or(call_ms),
            ttl_ms: self.optional(keyed.ttl_ms, &path("ttl_ms"), MILLISECONDS).unwrap_or(TTL_MS_DEFAULT),
            on_lease_expiry: on_lease_expiry?,
        })
    }
}
