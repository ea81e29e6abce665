//! Validates the specification of a gate.
//!
//! A gate is validated only when it is written, so a stored gate keeps working if a rule becomes stricter.

use std::net::Ipv6Addr;

use super::{
    ANY_HOST, CostEstimate, CostSource, GateSpec, IdempotencySpec, IdentifySpec, KeyPart, KeyTemplate, LimitOptions,
    LimitSpec, ReceiveSpec, RouteSpec, RouteTimeouts,
    bounds::{
        CALL_MS_MAX, CALL_MS_MIN, COUNTS_MAX, ESTIMATE_PARTS_MAX, EVENTS_MAX, HOST_BYTES_MAX, HOSTS_MAX,
        IDENTITY_MS_MAX, IDENTITY_MS_MIN, INBOXES_MAX, KEY_HEADER_BYTES_MAX, LIMITS_MAX, METHODS_MAX, OUTAGE_MS_MAX,
        ROUTE_TIMEOUT_MS_MAX, ROUTES_MAX, SECRETS_MAX, SPEC_BYTES_MAX,
    },
    key::{Filter, KeyPlaceholder},
};
use crate::{
    codec,
    idempotency::bounds::{STATUS_MAX, STATUS_MIN, TTL_MS_MAX, TTL_MS_MIN},
    limits::{FieldError, PolicyName, bounds::BURST_MAX},
};

impl GateSpec {
    /// Validates the specification and returns all errors. URLs, origins and methods are not validated here.
    pub fn check(&self) -> Vec<FieldError> {
        let mut errors = FieldErrors(Vec::new());
        self.check_hosts(&mut errors);
        if let Some(account) = &self.account
            && !account.only_placeholder().is_some_and(KeyPlaceholder::can_identify_account)
        {
            errors.add(
                "account",
                "must be who calls, and nothing else: {claim.sub} of a token, a header that an authenticating proxy writes, \
                 like {header.x-user}, or a static API key, like {header.x-api-key|hash}",
            );
        }
        self.account.iter().for_each(|account| errors.check_header_names("account", account));
        if let Some(identify) = &self.options.identify {
            identify.check(&mut errors);
            if self.account.is_some() {
                errors.add("account", "must be left out, because identify tells the account");
            } else if !self.routes.iter().any(|route| self.needs_account_for(route)) {
                errors
                    .add("identify", "is never asked: a route needs idempotency, or a limit with {account} in its key");
            }
        } else if self.account.is_none()
            && let Some(at) = self.routes.iter().position(RouteSpec::reads_account)
        {
            errors.add("account", format!("is missing, and routes[{at}] needs it"));
        }
        self.check_key_header(&mut errors);
        let mut slots = self.templates().flat_map(KeyTemplate::placeholders);
        if self.jwt.is_none()
            && self.options.identify.is_none()
            && let Some(slot) = slots.find(|slot| slot.is_claim())
        {
            errors.add("jwt", format!("is missing, and {{{}}} needs it, or identify", slot.part));
        }
        errors.check_count("routes", self.routes.len(), 1, ROUTES_MAX);
        for (at, route) in self.routes.iter().enumerate().take(ROUTES_MAX) {
            self.check_route(&format!("routes[{at}]"), route, &mut errors);
        }
        if self.receiving_routes().count() > INBOXES_MAX {
            errors.add("routes", format!("may have at most {INBOXES_MAX} entries with receive"));
        }
        // The routes' records of removed secrets don't count toward the size. They have their own bounds, and the
        // gate's owner can't shorten them.
        let secret_history = self.receiving_routes().map(|(_, it)| &it.succession).filter(|it| !it.is_empty());
        let bytes = codec::encode(self).len() - secret_history.map(|it| codec::encode(it).len()).sum::<usize>();
        if bytes > SPEC_BYTES_MAX {
            errors.add("routes", format!("take {bytes} bytes; at most {SPEC_BYTES_MAX} are allowed"));
        }
        errors.0.extend(self.hazards());
        errors.0
    }

    fn check_key_header(&self, errors: &mut FieldErrors) {
        let Some(name) = &self.options.key_header else { return };
        let credential = self.options.identify.iter().map(|identify| &identify.credential);
        let caller_headers = self.account.iter().chain(credential).flat_map(KeyTemplate::headers);
        if name.is_empty()
            || name.len() > KEY_HEADER_BYTES_MAX
            || !name.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-')
        {
            let message =
                format!("must be 1 to {KEY_HEADER_BYTES_MAX} letters, digits and hyphens, like X-Idempotency-Key");
            errors.add("key_header", message);
        } else if caller_headers.chain(["authorization"]).any(|other| other.eq_ignore_ascii_case(name)) {
            errors
                .add("key_header", "must be the header with the idempotency key, and not the one that says who calls");
        }
    }

    fn check_hosts(&self, errors: &mut FieldErrors) {
        errors.check_count("hosts", self.hosts.len(), 1, HOSTS_MAX);
        let is_host = |host: &str| {
            let name = host.strip_prefix("*.").unwrap_or(host);
            let is_name = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.'));
            let is_v6 = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).map(str::parse::<Ipv6Addr>);
            host == ANY_HOST || (is_name && !name.is_empty()) || is_v6.is_some_and(|address| address.is_ok())
        };
        for (at, host) in self.hosts.iter().enumerate().take(HOSTS_MAX) {
            if host.len() > HOST_BYTES_MAX || !is_host(host) {
                errors.add(
                    format!("hosts[{at}]"),
                    "must be a name or an address, in lower case and without a port, like api.example.com, \
                     *.example.com for all names below one, or * for all that no other gate has",
                );
            } else if self.hosts[..at].contains(host) {
                errors.add(format!("hosts[{at}]"), "appears twice");
            }
        }
    }

    fn check_route(&self, at: &str, route: &RouteSpec, errors: &mut FieldErrors) {
        if let Some(problem) = route.parameter_notation_error() {
            errors.add(format!("{at}.path"), problem);
        }
        route.timeouts.check(at, errors);
        errors.check_count(format!("{at}.methods"), route.methods.len(), 0, METHODS_MAX);
        errors.check_count(format!("{at}.limits"), route.limits.len(), 0, LIMITS_MAX);
        let is_plain = route.limits.is_empty() && route.idempotency.is_none();
        if route.exempt != (is_plain && route.receive.is_none()) {
            errors.add(
                format!("{at}.exempt"),
                "must be true for a route without limits, idempotency and receive, and is not allowed for any other",
            );
        }
        if let Some(receive) = &route.receive {
            let at = format!("{at}.receive");
            if !is_plain {
                errors.add(&at, "can't be on a route with limits or idempotency; its rate_limit paces the upstream");
            }
            if self.route_of_inbox(receive.inbox.as_str()).is_some_and(|(first, _)| !std::ptr::eq(first, route)) {
                errors.add(format!("{at}.inbox"), format!("must not be {}, which an earlier route has", receive.inbox));
            }
            receive.check(&at, errors);
        }
        for (number, limit) in route.limits.iter().enumerate().take(LIMITS_MAX) {
            let at = format!("{at}.limits[{number}]");
            if !(1..=BURST_MAX).contains(&limit.cost) {
                errors.add(format!("{at}.cost"), format!("must be 1 to {BURST_MAX}, not {}", limit.cost));
            }
            limit.options.check(&limit.key, &at, errors);
            errors.check_header_names(&format!("{at}.key"), &limit.key);
            for slot in limit.key.placeholders() {
                if let KeyPart::Path(name) = &slot.part
                    && route.path.parameter_index(name).is_none()
                {
                    errors
                        .add(format!("{at}.key"), format!("has the part path.{name}, but the path has no {{{name}}}"));
                }
            }
        }
        let is_free = |limit: &LimitSpec| limit.key.placeholders().any(|slot| slot.part.is_client_controlled());
        let is_by_client = |limit: &LimitSpec| limit.key.uses_part(&KeyPart::Client) && !is_free(limit);
        if let Some(number) = route.limits.iter().position(is_free)
            && !route.limits.iter().any(is_by_client)
        {
            errors.add(
                format!("{at}.limits[{number}].key"),
                "can be changed by the client with every request; add a limit with the key {client} to this route",
            );
        }
        if route.anonymous.as_ref().is_some_and(|it| it.plan.is_some())
            && !route.limits.iter().any(|limit| limit.reads_caller() && limit.options.fixed_plan().is_none())
        {
            errors.add(
                format!("{at}.anonymous"),
                "names a plan, which needs a limit by the account or a claim; write true",
            );
        }
        if let Some(keyed) = &route.idempotency {
            keyed.check(&format!("{at}.idempotency"), errors);
        }
    }
}

impl RouteSpec {
    /// Returns an error message, to follow "the path", if the path has a parameter in another router's notation, such
    /// as `:id`.
    fn parameter_notation_error(&self) -> Option<String> {
        let (segment, name) = self.path.find_other_router_parameter()?;
        Some(format!("has the segment {segment}, which fits only that very text; write {{{name}}} for a parameter"))
    }
}

impl LimitOptions {
    fn check(&self, key: &KeyTemplate, at: &str, errors: &mut FieldErrors) {
        if let Some(plan) = &self.plan {
            let is_trusted = |slot: &KeyPlaceholder| {
                matches!(slot.part, KeyPart::Claim(_) | KeyPart::Header(_)) && !slot.filters.contains(&Filter::Hash)
            };
            if !plan.only_placeholder().is_some_and(is_trusted) && PolicyName::parse(plan.as_str()).is_err() {
                errors.add(
                    format!("{at}.plan"),
                    "must be something that a client can't choose: the name of a plan, like pro, a claim of a token, like \
                     {claim.plan}, or a header that a trusted proxy writes, like {header.x-plan}",
                );
            }
            errors.check_header_names(&format!("{at}.plan"), plan);
        }
        if let Some(estimate) = &self.tokens.estimate {
            estimate.check(&format!("{at}.estimate"), errors);
            if self.settle.is_none() {
                errors.add(format!("{at}.estimate"), "needs settle, or a client could choose what it pays");
            }
        }
        for (field, given) in [("include_usage", self.tokens.include_usage), ("background", self.tokens.background)] {
            if given.is_some() && self.settle != Some(CostSource::OpenAi) {
                errors.add(format!("{at}.{field}"), "is only for a limit whose settle is \"openai\"");
            }
        }
        for (field, statuses) in [("counts", &self.counts), ("resets", &self.resets)] {
            errors.check_count(format!("{at}.{field}"), statuses.len(), 0, COUNTS_MAX);
            if let Some(status) = statuses.iter().find(|status| !(100..=599).contains(*status)) {
                errors.add(format!("{at}.{field}"), format!("must be statuses from 100 to 599, not {status}"));
            }
        }
        if !self.resets.is_empty() {
            if self.cost_depends_on_response() {
                errors.add(format!("{at}.resets"), "lets all other statuses count, so leave out counts and settle");
            }
            if key.placeholders().all(|slot| slot.part == KeyPart::Client) {
                errors.add(
                    format!("{at}.resets"),
                    "needs a key with the user, like {body.username}, or anybody's own login would clear it",
                );
            }
        }
    }
}

impl CostEstimate {
    fn check(&self, at: &str, errors: &mut FieldErrors) {
        errors.check_count(format!("{at}.from"), self.from.len(), 1, ESTIMATE_PARTS_MAX);
        let is_number = |slot: &KeyPlaceholder| {
            matches!(slot.part, KeyPart::Body(_) | KeyPart::Header(_) | KeyPart::Query(_)) && slot.filters.is_empty()
        };
        for (number, template) in self.from.iter().enumerate() {
            let at = format!("{at}.from[{number}]");
            if !template.only_placeholder().is_some_and(is_number) {
                errors.add(
                    &at,
                    "must be one part of the body, the headers or the query without a filter, like {body.max_tokens}",
                );
            }
            errors.check_header_names(&at, template);
        }
        errors.check_range(format!("{at}.min"), self.min, 1, BURST_MAX);
        errors.check_range(format!("{at}.max"), self.max, self.min.clamp(1, BURST_MAX), BURST_MAX);
    }
}

impl IdentifySpec {
    fn check(&self, errors: &mut FieldErrors) {
        let is_key = |slot: &KeyPlaceholder| {
            matches!(slot.part, KeyPart::Header(_) | KeyPart::Query(_) | KeyPart::Cookie(_))
                && !slot.filters.contains(&Filter::Hash)
        };
        if !self.credential.only_placeholder().is_some_and(is_key) {
            errors.add(
                "identify.credential",
                "must be one header, parameter or cookie without hash, like {header.x-api-key}",
            );
        }
        errors.check_header_names("identify.credential", &self.credential);
        errors.check_range("identify.cache_ms", self.cache_ms, IDENTITY_MS_MIN, IDENTITY_MS_MAX);
        errors.check_range("identify.outage_ms", self.outage_ms, 0, OUTAGE_MS_MAX);
        if self.unknown_rate.amount > BURST_MAX {
            errors.add("identify.unknown_rate", format!("must allow at most {BURST_MAX} in its window"));
        }
    }
}

impl ReceiveSpec {
    fn check(&self, at: &str, errors: &mut FieldErrors) {
        errors.check_count(format!("{at}.secrets"), self.secrets.len(), 1, SECRETS_MAX);
        let succession = &self.succession;
        for (number, (secret, _)) in succession.named.iter().enumerate() {
            let at = format!("{at}.successors[{number}]");
            let later =
                std::iter::successors(succession.successor_of(*secret), |secret| succession.successor_of(*secret));
            if succession.named[..number].iter().any(|(earlier, _)| earlier == secret) {
                errors.add(at, "must not name a second successor for its secret");
            } else if later.take(SECRETS_MAX).any(|later| later == *secret) {
                errors.add(at, "must not lead back to its secret");
            }
        }
        if let Some(key) = &self.ordering_key {
            let at = format!("{at}.ordering_key");
            if key.placeholders().next().is_some() && !key.reads_only_body_headers_or_query() {
                errors.add(&at, "may only have parts of the body, the headers and the query, like {body.customer}");
            }
            errors.check_header_names(&at, key);
        }
    }
}

impl RouteTimeouts {
    fn check(&self, at: &str, errors: &mut FieldErrors) {
        for (name, value) in [
            ("timeout_ms", self.response_ms),
            ("connect_timeout_ms", self.connect_ms),
            ("idle_timeout_ms", self.idle_ms),
        ] {
            if let Some(value) = value {
                errors.check_range(format!("{at}.{name}"), value, CALL_MS_MIN, ROUTE_TIMEOUT_MS_MAX);
            }
        }
        errors.check_range(format!("{at}.read_on_ms"), self.read_on_ms.unwrap_or(0), 0, ROUTE_TIMEOUT_MS_MAX);
    }
}

impl IdempotencySpec {
    fn check(&self, at: &str, errors: &mut FieldErrors) {
        errors.check_count(format!("{at}.events"), self.events.len(), 0, EVENTS_MAX);
        let (timeout_ms, ttl_ms) = (format!("{at}.timeout_ms"), format!("{at}.ttl_ms"));
        errors.check_range(timeout_ms, self.timeout_ms, CALL_MS_MIN, CALL_MS_MAX);
        errors.check_range(ttl_ms, self.ttl_ms, TTL_MS_MIN, TTL_MS_MAX);
        // A 502 or 504 leaves it unknown whether the upstream did the work, so it must not free the key.
        let is_unclear = |status: &u16| matches!(status, 502 | 504) || !(STATUS_MIN..=STATUS_MAX).contains(status);
        if let Some(status) = self.frees.iter().find(|status| is_unclear(status)) {
            errors.add(
                format!("{at}.frees"),
                format!("must be statuses by which the API says that it did nothing, not {status}"),
            );
        }
    }
}

struct FieldErrors(Vec<FieldError>);

impl FieldErrors {
    fn add(&mut self, field: impl Into<String>, message: impl Into<String>) {
        self.0.push(FieldError { field: field.into(), message: message.into() });
    }

    /// Adds an error if the template reads a header whose name is not valid in HTTP (RFC 9110, 5.6.2).
    fn check_header_names(&mut self, field: &str, template: &KeyTemplate) {
        let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
        if let Some(name) = template.headers().find(|name| !name.bytes().all(is_token)) {
            self.add(field, format!("has the part header.{name}, but no header can have that name"));
        }
    }

    fn check_count(&mut self, field: impl Into<String>, count: usize, min: usize, max: usize) {
        if !(min..=max).contains(&count) {
            self.add(field, format!("must have {min} to {max} entries, not {count}"));
        }
    }

    fn check_range(&mut self, field: impl Into<String>, value: u64, min: u64, max: u64) {
        if !(min..=max).contains(&value) {
            self.add(field, format!("must be {min} to {max}, not {value}"));
        }
    }
}
