//! The specification of a gate.

use std::iter;

use serde::{Deserialize, Serialize, Serializer};

use super::{
    Anonymous, IdentifySpec, KeyPart, KeyTemplate, LimitSpec, PathMatching, PathPattern, ReceiveSpec, RefusalTemplate,
    bounds::{CONNECT_MS_DEFAULT, RESPONSE_MS_DEFAULT},
    key::{Filter, KeyPlaceholder},
};
use crate::{idempotency::OnLeaseExpiry, names::Name};

/// The wildcard host, which matches every host that no other gate has.
pub const ANY_HOST: &str = "*";
/// The wildcard CORS origin, which matches every origin.
pub const ANY_ORIGIN: &str = "*";
/// The header that has a request's idempotency key, unless its gate names another.
pub const DEFAULT_KEY_HEADER: &str = "Idempotency-Key";

/// The configuration of a gate, as its owner wrote it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateSpec {
    /// The URL of the upstream, without a path.
    pub upstream: String,
    /// The hosts that the gate serves, in lower case and without ports. Each is a name, `*.` before a name, or
    /// [`ANY_HOST`].
    pub hosts: Vec<String>,
    /// The template that identifies the caller's account. [`GateSpec::check`] has the rules for it.
    pub account: Option<KeyTemplate>,
    /// How to verify the JWTs whose claims are used in keys.
    pub jwt: Option<JwtSpec>,
    pub paths: PathMatching,
    /// The origins whose web pages may read the responses that the gate itself generates.
    pub cors_origins: Vec<String>,
    /// The routes in order. The first one that matches a request applies.
    pub routes: Vec<RouteSpec>,
    /// Further options. Old rows lack them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: GateOptions,
}

/// The options of a gate that its row leaves out while all have their defaults.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct GateOptions {
    /// More upstream servers, which take turns with [`GateSpec::upstream`].
    pub further_upstreams: Vec<String>,
    pub host_header: HostHeader,
    /// How to look up the caller's account. It replaces [`GateSpec::account`].
    #[serde(default)]
    pub identify: Option<IdentifySpec>,
    /// Whether the gate takes each request literally, without guessing how else the upstream may interpret it.
    #[serde(default)]
    pub never_guesses: bool,
    /// The name of the idempotency key header, as the gate's owner spelt it.
    #[serde(default)]
    pub key_header: Option<String>,
    /// The template for the body of the gate's own 429 response.
    #[serde(default)]
    pub refusal: Option<RefusalTemplate>,
}

/// Fields are encoded by position, so only trailing fields can be omitted.
impl Serialize for GateOptions {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let GateOptions { further_upstreams, host_header, identify, never_guesses, key_header, refusal } = self;
        match (identify, never_guesses) {
            _ if key_header.is_some() || refusal.is_some() => {
                (further_upstreams, host_header, identify, never_guesses, key_header, refusal).serialize(serializer)
            }
            (None, false) => (further_upstreams, host_header).serialize(serializer),
            (Some(_), false) => (further_upstreams, host_header, identify).serialize(serializer),
            (_, true) => (further_upstreams, host_header, identify, never_guesses).serialize(serializer),
        }
    }
}

/// Which host name the upstream gets in the `Host` header: the one that the client sent, or its own.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostHeader {
    #[default]
    Client,
    Upstream,
}

pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The rules by which a gate accepts JSON Web Tokens (RFC 7519).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JwtSpec {
    pub keys: JwtKeys,
    pub issuer: Option<String>,
    pub audience: Option<String>,
}

/// The keys of a JWK Set (RFC 7517).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JwtKeys {
    /// The JWK Set itself, as JSON.
    Given(String),
    /// The URL from which to fetch the JWK Set.
    Url(String),
}

/// A gate's rule for the requests that match a path pattern and a list of methods.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct RouteSpec {
    pub path: PathPattern,
    /// The HTTP methods, in upper case. An empty list matches all methods.
    pub methods: Vec<String>,
    /// Whether the requests count against no limit.
    pub exempt: bool,
    pub limits: Vec<LimitSpec>,
    pub idempotency: Option<IdempotencySpec>,
    /// The route's own timeouts.
    #[serde(default)]
    pub timeouts: RouteTimeouts,
    /// The settings for receiving webhooks, if this route does so.
    #[serde(default)]
    pub receive: Option<Box<ReceiveSpec>>,
    /// Whether callers without credentials may pass, although the route reads the account or a claim.
    #[serde(default)]
    pub anonymous: Option<Anonymous>,
}

/// Omits trailing fields that have their defaults. A derived implementation would also skip a default `timeouts` before
/// `receive`, and so shift the positions.
impl Serialize for RouteSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let RouteSpec { path, methods, exempt, limits, idempotency, timeouts, receive, anonymous } = self;
        if anonymous.is_some() {
            (path, methods, exempt, limits, idempotency, timeouts, receive, anonymous).serialize(serializer)
        } else if receive.is_some() {
            (path, methods, exempt, limits, idempotency, timeouts, receive).serialize(serializer)
        } else if !is_default(timeouts) {
            (path, methods, exempt, limits, idempotency, timeouts).serialize(serializer)
        } else {
            (path, methods, exempt, limits, idempotency).serialize(serializer)
        }
    }
}

/// The timeouts that a route sets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteTimeouts {
    /// How long the upstream may be silent before the head of its response.
    pub response_ms: Option<u64>,
    /// How long connecting to one server may take.
    pub connect_ms: Option<u64>,
    /// How long the upstream may be silent within the body of its response. `None` means no limit.
    pub idle_ms: Option<u64>,
    /// How long the gate keeps reading the response to a request with leases after the client has disconnected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_on_ms: Option<u64>,
}

/// A route's settings for requests with an `Idempotency-Key`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdempotencySpec {
    /// Whether a request without an idempotency key is refused. On a route without methods, that holds only for POST
    /// and PATCH.
    pub required: bool,
    pub on_lease_expiry: OnLeaseExpiry,
    /// The event types that the upstream's response may publish.
    pub events: Vec<Name>,
    /// The statuses by which the upstream says that it did nothing. They release the idempotency key.
    pub frees: Vec<u16>,
    /// How long the upstream may take.
    pub timeout_ms: u64,
    /// How long the stored response is replayed to retries.
    pub ttl_ms: u64,
}

impl IdempotencySpec {
    /// Returns whether a response with this status releases the idempotency key. 307 and 308 always do: they ask for
    /// the same request at another URL, which would not match the key's fingerprint.
    pub fn status_releases_key(&self, status: u16) -> bool {
        matches!(status, 307 | 308) || self.frees.contains(&status)
    }
}

impl GateSpec {
    /// Finds the first route that accepts `method` and satisfies `path_matches`.
    pub(super) fn first_route(&self, method: &str, path_matches: impl Fn(&RouteSpec) -> bool) -> Option<&RouteSpec> {
        // Servers handle HEAD by doing the work of GET, so HEAD matches a GET route unless the path has a HEAD route.
        let is_head_as_get = |route: &RouteSpec| {
            let is_for_head =
                |other: &RouteSpec| other.path == route.path && other.lists_method("HEAD") && path_matches(other);
            method == "HEAD" && route.lists_method("GET") && !self.routes.iter().any(is_for_head)
        };
        self.routes.iter().find(|route| (route.accepts_method(method) || is_head_as_get(route)) && path_matches(route))
    }

    /// Returns the URLs of the upstream's servers.
    pub fn upstream_urls(&self) -> impl Iterator<Item = &str> {
        iter::once(&self.upstream).chain(&self.options.further_upstreams).map(String::as_str)
    }

    pub fn key_header(&self) -> &str {
        self.options.key_header.as_deref().unwrap_or(DEFAULT_KEY_HEADER)
    }

    pub(super) fn limits(&self) -> impl Iterator<Item = &LimitSpec> {
        self.routes.iter().flat_map(|route| &route.limits)
    }

    pub(super) fn templates(&self) -> impl Iterator<Item = &KeyTemplate> {
        self.account.iter().chain(self.limits().flat_map(LimitSpec::templates))
    }
}

impl RouteSpec {
    pub fn accepts_method(&self, method: &str) -> bool {
        self.methods.is_empty() || self.lists_method(method)
    }

    fn lists_method(&self, method: &str) -> bool {
        self.methods.iter().any(|named| named == method)
    }

    /// Returns how long the upstream may be silent after a request without an idempotency key.
    pub fn response_ms(&self) -> u64 {
        let with_key = self.idempotency.as_ref().map_or(0, |keyed| keyed.timeout_ms);
        self.timeouts.response_ms.unwrap_or(RESPONSE_MS_DEFAULT.max(with_key))
    }

    pub fn read_on_ms(&self) -> u64 {
        self.timeouts.read_on_ms.unwrap_or_else(|| self.response_ms())
    }

    pub fn connect_ms(&self) -> u64 {
        self.timeouts.connect_ms.unwrap_or(CONNECT_MS_DEFAULT)
    }
}

impl KeyPlaceholder {
    pub(super) fn needs_trusted_proxy(&self) -> bool {
        matches!(self.part, KeyPart::Header(_)) && !self.filters.contains(&Filter::Hash)
    }

    /// Returns whether the placeholder can identify an account: its value is stable for one account, and no other
    /// caller can send it.
    pub(super) fn can_identify_account(&self) -> bool {
        match self.part {
            KeyPart::Header(_) | KeyPart::Claim(_) => true,
            KeyPart::Query(_) => self.filters.contains(&Filter::Hash),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;

    use super::*;
    use crate::{
        gates::{
            DuplicatePart, HashSecret, LimitOptions, PlanError, RequestPartLookup, RequestPlan,
            bounds::{HOST_BYTES_MAX, LIMITS_MAX},
        },
        idempotency::{Account, NameError},
        limits::{PlanChoice, PolicyName},
    };

    fn limit(policy: &str, key: &str) -> LimitSpec {
        let policy = PolicyName::parse(policy).expect(policy);
        LimitSpec { policy, key: KeyTemplate::parse(key).expect(key), cost: 1, options: LimitOptions::default() }
    }

    fn route(methods: &[&str], path: &str, limits: Vec<LimitSpec>) -> RouteSpec {
        let methods = methods.iter().map(|method| (*method).to_owned()).collect();
        let path = PathPattern::parse(path).expect(path);
        RouteSpec {
            path,
            methods,
            exempt: limits.is_empty(),
            limits,
            idempotency: None,
            timeouts: RouteTimeouts::default(),
            receive: None,
            anonymous: None,
        }
    }

    /// Returns a gate with a login route, a payments route with idempotency keys, and a catch-all route.
    fn gate() -> GateSpec {
        let login = vec![limit("login-by-user", "{body.email|lower}"), limit("login-by-address", "{client}")];
        let keyed = IdempotencySpec {
            required: true,
            on_lease_expiry: OnLeaseExpiry::Hold,
            events: Vec::new(),
            frees: vec![401, 429],
            timeout_ms: 30_000,
            ttl_ms: 86_400_000,
        };
        let payments = route(
            &["POST"],
            "/users/{user}/payments",
            vec![limit("api", "{account}:{path.user}"), limit("all", "{client}")],
        );
        GateSpec {
            upstream: "http://127.0.0.1:8080".to_owned(),
            hosts: vec!["api.example.com".to_owned()],
            account: Some(KeyTemplate::parse("{header.x-api-key|hash}").expect("valid")),
            jwt: None,
            paths: PathMatching::Any,
            cors_origins: Vec::new(),
            routes: vec![
                route(&[], "/healthz", Vec::new()),
                route(&["POST"], "/login", login),
                RouteSpec { idempotency: Some(keyed), ..payments },
                route(&[], "/**", vec![limit("api", "{account}")]),
            ],
            options: GateOptions::default(),
        }
    }

    /// A request with an optional header value, and whether a trusted proxy sent it.
    struct Request(Option<&'static str>, bool);

    impl RequestPartLookup for Request {
        fn value(&self, part: &KeyPart) -> Result<Option<Cow<'_, str>>, DuplicatePart> {
            match (part, self.0) {
                (_, Some("twice")) => Err(DuplicatePart),
                (KeyPart::Header(_), value) => Ok(value.map(Cow::Borrowed)),
                _ => Ok(None),
            }
        }

        fn client(&self) -> &str {
            "192.0.2.1"
        }

        fn is_from_trusted_proxy(&self) -> bool {
            self.1
        }
    }

    fn plan<'g>(gate: &'g GateSpec, path: &str, request: &Request) -> Result<RequestPlan<'g>, PlanError> {
        let found = gate.match_route("POST", path).expect("a path").expect("a route");
        found.plan_checks(request, &HashSecret::new([7; 32]), |_| false)
    }

    #[test]
    fn first_matching_route_applies() {
        let gate = gate();
        assert_eq!(gate.check(), []);
        let pattern = |method: &str, path: &str| {
            gate.match_route(method, path)
                .expect(path)
                .map(|found| found.route.path.as_str().to_owned())
                .expect("a route")
        };
        assert_eq!(pattern("GET", "/healthz"), "/healthz");
        assert_eq!(pattern("GET", "/Healthz"), "/**", "another spelling must not be exempt");
        assert_eq!(pattern("POST", "/LOGIN/"), "/login");
        assert_eq!(pattern("GET", "/login"), "/**");
        assert!(gate.match_route("GET", "/a/../login").is_err());
        let exact = GateSpec { paths: PathMatching::Exact, ..gate.clone() };
        assert_eq!(exact.match_route("POST", "/LOGIN").expect("a path").expect("a route").route.path.as_str(), "/**");
    }

    #[test]
    fn guessed_route_adds_its_limits_and_its_idempotency() {
        let mut gate = gate();
        gate.routes[1].limits[0].options.resets.push(302);
        gate.routes.insert(2, route(&[], "/login.css", Vec::new()));
        let checks = |gate: &GateSpec, path: &str| {
            let plan = plan(gate, path, &Request(Some("key"), false)).expect(path);
            (plan.checks.len(), plan.may_reset)
        };
        for path in ["/login.json", "/LOGIN%2Ex/", "/index.php/login", "/a/index.php/login.xml", "/index.phplogin"] {
            assert_eq!(checks(&gate, path), (3, 1), "{path}");
            assert_eq!(plan(&gate, path, &Request(None, false)), Err(PlanError::NoAccount));
            assert_eq!(checks(&GateSpec { paths: PathMatching::Exact, ..gate.clone() }, path), (1, 1));
        }
        for (path, count) in [("/login.css", 0), ("/login", 2), ("/healthz.json", 1), ("/a.b", 1), ("/a.b/login", 1)] {
            assert_eq!(checks(&gate, path), (count, count), "{path}");
        }
        let found = gate.match_route("POST", "/users/1/payments.json").expect("a path").expect("a route");
        assert!(found.idempotency().is_some() && !found.requires_idempotency_key());
    }

    #[test]
    fn head_counts_as_get_unless_its_path_has_a_route_for_it() {
        let limited = |methods: &[&str], path: &str| route(methods, path, vec![limit("api", "{client}")]);
        let routes = vec![
            limited(&["GET"], "/search"),
            limited(&["GET"], "/files"),
            route(&["HEAD"], "/files", Vec::new()),
            route(&["GET", "HEAD"], "/**", Vec::new()),
        ];
        let gate = GateSpec { routes, ..gate() };
        for (path, at) in [("/search", 0), ("/files", 2), ("/other", 3)] {
            assert_eq!(
                gate.match_route("HEAD", path).expect("a path").expect("a route").route,
                &gate.routes[at],
                "{path}"
            );
        }
    }

    #[test]
    fn likely_configuration_mistakes_produce_warnings() {
        let mut gate = gate();
        assert!(gate.warnings().is_empty());
        gate.routes.push(route(&["GET"], "/users/:id", Vec::new()));
        gate.routes[2].idempotency.as_mut().expect("keyed").frees.pop();
        gate.jwt = Some(JwtSpec { keys: JwtKeys::Url(String::new()), issuer: None, audience: None });
        let warnings = gate.warnings();
        assert_eq!(warnings.len(), 5, "{warnings:?}");
        for (warning, word) in warnings.iter().zip(["{id}", "audience", "no token", "429", "routes[4] never"]) {
            assert!(warning.contains(word), "{warning}");
        }
    }

    #[test]
    fn request_plan_has_a_key_for_each_limit() {
        let gate = gate();
        let account = plan(&gate, "/a", &Request(Some("key_1"), false)).expect("a plan").account.expect("an account");
        let planned = plan(&gate, "/users/Ann:1/payments", &Request(Some("key_1"), false)).expect("a plan");
        let keys: Vec<&str> = planned.checks.iter().map(|check| check.key.as_str()).collect();
        assert_eq!(keys, [format!("{}:ann%3A1", account.as_str()).as_str(), "192.0.2.1"]);
        assert_eq!(planned.account, Some(account));

        let found = gate.match_route("POST", "/login").expect("a path").expect("a route");
        assert!(found.reads_body());
        let login = plan(&gate, "/login", &Request(None, false)).expect("no account is needed");
        assert!(login.account.is_none() && login.checks.iter().all(|check| check.key == "192.0.2.1"), "{login:?}");
    }

    #[test]
    fn blank_request_part_is_treated_as_missing() {
        let mut gate = gate();
        gate.account = Some(KeyTemplate::parse("{header.x-user|trim|hash}").expect("valid"));
        assert_eq!(plan(&gate, "/a", &Request(Some(" "), true)), Err(PlanError::NoAccount));
        // Otherwise all clients that send a blank value would share a bucket.
        for (template, key) in [("{header.x|trim}", "192.0.2.1"), ("a:{header.x|trim}", "a:192.0.2.1")] {
            gate.routes[3].limits = vec![limit("api", template)];
            assert_eq!(plan(&gate, "/a", &Request(Some(" "), false)).expect("a plan").checks[0].key, key);
        }
    }

    #[test]
    fn request_without_a_valid_account_is_refused() {
        let mut gate = gate();
        assert_eq!(plan(&gate, "/a", &Request(None, true)), Err(PlanError::NoAccount));
        assert_eq!(plan(&gate, "/a", &Request(Some(""), true)), Err(PlanError::NoAccount));
        let header = KeyPart::Header("x-api-key".to_owned());
        assert_eq!(plan(&gate, "/a", &Request(Some("twice"), true)), Err(PlanError::Twice(header)));

        gate.account = Some(KeyTemplate::parse("{header.x-user}").expect("valid"));
        assert!(gate.warnings()[0].ends_with("write {header.x-user|hash}"));
        assert_eq!(plan(&gate, "/a", &Request(Some("ann"), false)), Err(PlanError::NoAccount), "anybody can write it");
        let account = plan(&gate, "/a", &Request(Some("ann"), true)).expect("a plan").account;
        assert_eq!(account, Some(Account::parse("ann").expect("valid")));
        let long = Request(Some(Box::leak("a".repeat(256).into_boxed_str())), true);
        assert_eq!(plan(&gate, "/a", &long), Err(PlanError::Account(NameError::Length(256))));
    }

    #[test]
    fn a_client_does_not_choose_its_plan() {
        let chosen = |template: &str, request: Request| {
            let mut gate = gate();
            gate.routes[1].limits[0].options.plan = Some(KeyTemplate::parse(template).expect(template));
            plan(&gate, "/login", &request).expect("a plan").checks.remove(0).options.plan
        };
        let pro = PlanChoice::IfKnown("pro".to_owned());
        assert_eq!(chosen("pro", Request(None, false)), pro);
        assert_eq!(chosen("{header.x-plan|lower}", Request(Some("Pro"), true)), pro);
        for request in [Request(Some("pro"), false), Request(None, true), Request(Some("no name"), true)] {
            assert_eq!(chosen("{header.x-plan}", request), PlanChoice::Assigned);
        }

        let refused =
            |text: &str| invalid_fields(|gate| gate.routes[3].limits[0].options.plan = KeyTemplate::parse(text).ok());
        for text in ["{query.plan}", "{body.plan}", "{cookie.plan}", "{header.x|hash}", "a{header.x}", "Pro"] {
            assert_eq!(refused(text), ["routes[3].limits[0].plan"], "{text}");
        }
        assert_eq!(refused("{claim.plan}"), ["jwt"]);
        assert!(refused("{header.x-plan}").is_empty() && refused("pro").is_empty());
    }

    fn invalid_fields(change: impl FnOnce(&mut GateSpec)) -> Vec<String> {
        let mut gate = gate();
        change(&mut gate);
        gate.check().into_iter().map(|error| error.field).collect()
    }

    #[test]
    fn invalid_gate_spec_is_rejected_with_the_offending_field() {
        let template = |text: &str| Some(KeyTemplate::parse(text).expect(text));
        assert_eq!(invalid_fields(|gate| gate.account = None), ["account"]);
        for account in
            ["{client}", "{cookie.session}", "{query.key}", "{header.a}:{header.b}", "shop", "{body.user|hash}"]
        {
            assert_eq!(invalid_fields(|gate| gate.account = template(account)), ["account"], "{account}");
        }
        assert_eq!(invalid_fields(|gate| gate.account = template("{claim.sub}")), ["jwt"]);
        for host in
            ["", "API.example.com", "a:80", "a/b", "*.", "a.*.com", "[::1", "[1]", &"a".repeat(HOST_BYTES_MAX + 1)]
        {
            assert_eq!(invalid_fields(|gate| gate.hosts.push(host.to_owned())), ["hosts[1]"], "{host}");
        }
        for host in ["localhost", "127.0.0.1", "[::1]", "*.example.com", ANY_HOST] {
            assert!(invalid_fields(|gate| gate.hosts.push(host.to_owned())).is_empty(), "{host}");
        }
        assert_eq!(invalid_fields(|gate| gate.hosts.push("api.example.com".to_owned())), ["hosts[1]"]);
        assert_eq!(invalid_fields(|gate| gate.hosts.clear()), ["hosts"]);
        assert_eq!(invalid_fields(|gate| gate.routes.clear()), ["routes"]);
        let long = route(&[], "/", vec![limit("api", &"a".repeat(500)); LIMITS_MAX]);
        assert_eq!(invalid_fields(|gate| gate.routes.extend(vec![long; 100]))[0], "routes");
        for path in ["/a/:id", "/a/<id>", "/a/<int:id>/b", "/a/[id]", "/a/([0-9]+)"] {
            assert_eq!(
                invalid_fields(|gate| gate.routes[0].path = PathPattern::parse(path).expect(path)),
                ["routes[0].path"]
            );
        }
        assert!(
            invalid_fields(|gate| gate.routes[0].path = PathPattern::parse("/items:batch/$all").expect("valid"))
                .is_empty()
        );
        assert_eq!(invalid_fields(|gate| gate.account = template("{header.a(b|hash}")), ["account"]);
        assert_eq!(invalid_fields(|gate| gate.routes[0].timeouts.idle_ms = Some(0)), ["routes[0].idle_timeout_ms"]);
        assert_eq!(invalid_fields(|gate| gate.routes[0].exempt = false), ["routes[0].exempt"]);
        assert_eq!(invalid_fields(|gate| gate.routes[1].exempt = true), ["routes[1].exempt"]);
        // A client can send a different e-mail address with each request.
        assert_eq!(invalid_fields(|gate| gate.routes[1].limits.truncate(1)), ["routes[1].limits[0].key"]);
        assert_eq!(
            invalid_fields(|gate| gate.routes[1].limits[1].key = template("{client}{query.a}").expect("valid")),
            ["routes[1].limits[0].key"]
        );
        assert_eq!(
            invalid_fields(|gate| gate.routes[1].limits[1].options.counts.push(600)),
            ["routes[1].limits[1].counts"]
        );
        assert_eq!(invalid_fields(|gate| gate.routes[1].limits[1].cost = 0), ["routes[1].limits[1].cost"]);
        assert_eq!(
            invalid_fields(|gate| gate.routes[2].path = PathPattern::parse("/*").expect("valid")),
            ["routes[2].limits[0].key"]
        );
        let keyed = |change: fn(&mut IdempotencySpec)| {
            invalid_fields(|gate| change(gate.routes[2].idempotency.as_mut().expect("keyed")))
        };
        assert_eq!(keyed(|keyed| keyed.frees.push(504)), ["routes[2].idempotency.frees"]);
        assert_eq!(keyed(|keyed| keyed.timeout_ms = 0), ["routes[2].idempotency.timeout_ms"]);
        assert_eq!(keyed(|keyed| keyed.ttl_ms = 0), ["routes[2].idempotency.ttl_ms"]);
    }
}
