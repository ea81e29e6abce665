//! Fuzzes gates and Envoy rate limits: both their configuration and the requests that clients send. The first lines of
//! an input are a request, and the rest is a gate as JSON, or a domain as YAML:
//!
//! ```text
//! POST /login
//! body.email=ann@example.com
//!
//! {"upstream": "http://127.0.0.1:1", "routes": […]}
//! ```

#![no_main]

use std::{borrow::Cow, collections::BTreeMap, sync::LazyLock};

use libfuzzer_sys::fuzz_target;
use onceward_core::{
    codec,
    gates::{
        DuplicatePart, GateName, GateSpec, HashSecret, KeyPart, PathMatching, PathPattern, PlanError,
        RequestPartLookup, bounds::LIMITS_MAX, form_value, json_value,
    },
    limits::{Policy, bounds::KEY_BYTES_MAX},
};
use onceward_dispatch::Vault;
use onceward_fuzz::{assert_bounded, memory_bytes_max};
use onceward_gates::{
    definition::{
        body,
        receive::{SecretContext, SecretMasker},
    },
    envoy::rules::DomainConfig,
    upstreams::UpstreamClient,
};
use onceward_gateway::proxy::receiving::fuzzing::receive;
use onceward_settings::{SettingOverride, SettingsSources, load};

static UPSTREAMS: LazyLock<UpstreamClient> = LazyLock::new(|| {
    let allowed = SettingOverride { name: "gates.upstreams".to_owned(), value: "[\"http://127.0.0.1:*\"]".to_owned() };
    UpstreamClient::new(
        &load(&SettingsSources { overrides: vec![allowed], ..SettingsSources::default() })
            .expect("the settings are right"),
    )
    .expect("they name no file")
});

/// A request parsed from the fuzz input. A part that is listed twice has two values.
struct FuzzRequest<'r> {
    method: &'r str,
    path: &'r str,
    parts: BTreeMap<&'r str, Vec<&'r str>>,
}

impl<'r> FuzzRequest<'r> {
    fn read(lines: &'r str) -> FuzzRequest<'r> {
        let (first, rest) = lines.split_once('\n').unwrap_or((lines, ""));
        let (method, path) = first.split_once(' ').unwrap_or(("GET", first));
        let mut parts = BTreeMap::<_, Vec<_>>::new();
        for (name, value) in rest.lines().filter_map(|line| line.split_once('=')) {
            parts.entry(name).or_default().push(value);
        }
        FuzzRequest { method, path, parts }
    }
}

impl RequestPartLookup for FuzzRequest<'_> {
    fn value(&self, part: &KeyPart) -> Result<Option<Cow<'_, str>>, DuplicatePart> {
        match self.parts.get(part.to_string().as_str()).map(Vec::as_slice) {
            Some([value]) => Ok(Some(Cow::Borrowed(value))),
            Some(_) => Err(DuplicatePart),
            None => Ok(None),
        }
    }

    fn client(&self) -> &str {
        "192.0.2.1"
    }

    fn is_from_trusted_proxy(&self) -> bool {
        true
    }
}

fuzz_target!(|input: &[u8]| {
    let Ok(input) = str::from_utf8(input) else { return };
    let (request, written) = input.split_once("\n\n").unwrap_or((input, ""));
    LazyLock::force(&UPSTREAMS);
    assert_bounded(memory_bytes_max(input.as_bytes()), || {
        let request = FuzzRequest::read(request);
        let secrets = SecretContext { vault: &Vault::default(), stored: None, masks: SecretMasker(None) };
        if let Ok(gate) =
            body::parse(&UPSTREAMS, secrets, &GateName::parse("shop").expect("a name"), written.as_bytes())
                .map(|it| it.gate.spec)
        {
            assert!(gate.check().is_empty());
            assert_eq!(codec::decode::<GateSpec>(&codec::encode(&gate)).as_ref(), Ok(&gate));
            for route in &gate.routes {
                assert_eq!(PathPattern::parse(route.path.as_str()).as_ref(), Ok(&route.path));
            }
            route_request(&gate, &request);
        }
        envoy_lookup(written, &request);
        // Looking up a value in a JSON or form body must not panic, whatever its capitalization.
        for name in ["email", "Email"] {
            let _ = (json_value(written.as_bytes(), name), form_value(written, name));
        }
    });
});

/// Routes a request through a gate. Its keys must be within the allowed length, and another encoding of its path must
/// match the same route.
fn route_request(gate: &GateSpec, request: &FuzzRequest<'_>) {
    let Ok(Some(found)) = gate.match_route(request.method, request.path) else { return };
    if let Some(spec) = &found.route.receive {
        let headers = request.parts.iter().filter_map(|(name, values)| Some((name.strip_prefix("header.")?, values)));
        let headers: Vec<_> = headers.flat_map(|(name, values)| values.iter().map(move |it| (name, *it))).collect();
        let body = request.parts.get("body").map_or("", |values| values[0]);
        receive(&spec.signed_by, request.path, &headers, body.as_bytes());
    }
    match found.plan_checks(request, &HashSecret::new([7; 32]), |_| false) {
        Ok(plan) => {
            assert!((found.route.limits.len()..=LIMITS_MAX).contains(&plan.checks.len()));
            assert_eq!(plan.checks.len(), plan.limits.len());
            for check in plan.checks {
                assert!((1..=KEY_BYTES_MAX).contains(&check.key.len()), "{check:?}");
            }
        }
        Err(
            PlanError::NoAccount
            | PlanError::Account(_)
            | PlanError::Twice(_)
            | PlanError::Unreadable(..)
            | PlanError::TooManyReadings,
        ) => {}
        Err(PlanError::Missing(part)) => panic!("only a quota needs {part}"),
    }
    if gate.paths == PathMatching::Any && !found.route.exempt {
        let other = equivalent_path(request.path);
        let again = gate.match_route(request.method, &other).expect("it says the same").expect("a route");
        assert_eq!(again.route, found.route, "{other}");
    }
}

/// Returns an equivalent path, with its letters percent-encoded and extra slashes.
fn equivalent_path(path: &str) -> String {
    let mut codes = 0;
    let letters = path.chars().map(|char| {
        codes = if char == '%' { 2 } else { i32::max(codes - 1, -1) };
        match char {
            'a'..='z' | 'A'..='Z' if codes < 0 => format!("%{:02X}", char as u32),
            '/' => "//".to_owned(),
            char => char.to_string(),
        }
    });
    letters.collect::<String>() + "/"
}

/// Simulates an Envoy's rate limit request, with the request's parts as the entries of the descriptor.
fn envoy_lookup(written: &str, request: &FuzzRequest<'_>) {
    let Ok(domain) = DomainConfig::parse(written) else { return };
    let descriptor: Vec<(&str, &str)> = request.parts.iter().map(|(name, values)| (*name, values[0])).collect();
    if let Some((limit, key)) = domain.find_match(&descriptor) {
        assert!((1..=KEY_BYTES_MAX).contains(&key.len()), "{key}");
        assert!(limit.rate.is_none_or(|rate| Policy::from_implicit_name(&rate.policy_name()).is_some()));
    }
}
