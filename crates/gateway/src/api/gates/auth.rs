//! `GET /v1/gates/{gate}/auth/{proxy}`: forward auth, in which another reverse proxy checks whether a request may pass.
//! That proxy forwards the request itself, so only limits can be applied.

use std::sync::Arc;

use axum::{
    extract::{Request, State},
    http::{HeaderMap, HeaderName, Method, StatusCode, Uri, request::Parts as Head},
    response::{IntoResponse, Response},
};
use onceward_gates::{
    Gateway,
    definition::{not_found, parse_gate_name},
    request::{
        context::{RequestContext, with_parser_guess_hint},
        cors::{self, CorsDecision},
        parts::RequestAddresses,
    },
};
use onceward_http::{
    auth::{Caller, PROXY_TOKEN_HEADER},
    call::{PathSegments, request_context},
    problem::{Code, Problem},
};

use crate::proxy::{error_response, headers::account_header};

/// The forward-auth conventions of one reverse proxy. Only headers that the proxy always sets itself are read, because
/// a client could forge the others.
struct ForwardAuthProxy {
    name: &'static str,
    method: HeaderName,
    uri: HeaderName,
    /// The status for a rate-limited request. nginx passes on only 401 and 403.
    denied: StatusCode,
}

static PROXIES: [ForwardAuthProxy; 3] = [
    ForwardAuthProxy {
        name: "nginx",
        method: HeaderName::from_static("x-original-method"),
        uri: HeaderName::from_static("x-original-uri"),
        denied: StatusCode::FORBIDDEN,
    },
    ForwardAuthProxy {
        name: "caddy",
        method: HeaderName::from_static("x-forwarded-method"),
        uri: HeaderName::from_static("x-forwarded-uri"),
        denied: StatusCode::TOO_MANY_REQUESTS,
    },
    ForwardAuthProxy {
        name: "traefik",
        method: HeaderName::from_static("x-forwarded-method"),
        uri: HeaderName::from_static("x-forwarded-uri"),
        denied: StatusCode::TOO_MANY_REQUESTS,
    },
];

/// Tells a proxy whether to allow a request (forward auth).
///
/// For `auth_request` of nginx, `forward_auth` of Caddy and `ForwardAuth` of Traefik. The request counts against the
/// limits of its route. The API token goes in `Onceward-Authorization`, because `Authorization` is the client's. The
/// proxy must be in `http.trusted_proxies`, or limits by address return 503. Routes with `idempotency`, `receive`, slots,
/// `settle`, `resets` or `counts` need a gate that requests pass through.
#[utoipa::path(
    get, path = "/v1/gates/{gate}/auth/{proxy}", tag = "gates",
    params(("gate" = String, Path), ("proxy" = String, Path, description = "nginx, caddy or traefik")),
    responses(
        (status = 200, description = "the request may pass"),
        (status = 400, description = "invalid_request"),
        (status = 401, description = "unauthorized: the request doesn't identify its caller"),
        (status = 403, description = "nginx: rate_limited, with Retry-After"),
        (status = 404, description = "not_found: no such gate or proxy, or no route matches"),
        (status = 429, description = "Caddy and Traefik: rate_limited"),
        (status = 503, description = "unavailable: a policy denies while its shard is unavailable"),
    )
)]
pub async fn auth(
    State(gateway): State<Arc<Gateway>>,
    caller: Caller,
    PathSegments((gate, proxy)): PathSegments<(String, String)>,
    request: Request,
) -> Result<Response, Problem> {
    parse_gate_name(&gate)?;
    let proxy = PROXIES.iter().find(|known| known.name == proxy).ok_or_else(|| {
        Problem::not_found("the proxy must be nginx, caddy or traefik; others pass requests through the gate")
    })?;
    let peer = request_context(request.extensions()).peer;
    let head = original_request_head(request.into_parts().0, proxy)?;
    let gates =
        gateway.services.node.local_gates().ok_or_else(|| Problem::unavailable("this node has no gates yet"))?;
    let gate = gates.get_by_name(&gate).ok_or_else(|| not_found(&gate))?;
    let context = RequestContext {
        gateway: &gateway,
        gates: &gates,
        gate,
        head: &head,
        sender: RequestAddresses::new(&gateway.services.frontend.settings, peer, &head),
    };
    let (cors, mut added) = (CorsDecision::for_request(&gate.spec, &head), HeaderMap::new());
    let mut response = match decide(&context, &caller, &cors, &mut added).await {
        Ok(()) => StatusCode::OK.into_response(),
        Err(problem) if problem.code == Code::RateLimited => {
            error_response::respond_with_template(gate.spec.options.refusal.as_ref(), problem.with_status(proxy.denied))
        }
        Err(problem) => error_response::respond(problem),
    };
    response.headers_mut().extend(added);
    cors.add_to(response.headers_mut());
    Ok(response)
}

/// Decides whether the request may pass. The headers for the proxy and its client go to `added`.
async fn decide(
    context: &RequestContext<'_>,
    caller: &Caller,
    cors: &CorsDecision,
    added: &mut HeaderMap,
) -> Result<(), Problem> {
    if let Some(headers) = cors.preflight_headers(context.head) {
        // The proxy may still forward the preflight to the upstream, so it is rate-limited.
        context.check_without_leases(&context.plan_preflight(), added).await?;
        added.extend(headers);
        return Ok(());
    }
    let mut matched = context.match_route()?;
    context.apply_method_field(&mut matched, &[])?;
    if matched.route.receive.is_some() {
        let path = &matched.route.path;
        return Err(Problem::invalid(format!(
            "the route {path} receives webhooks: its requests must pass through the gate"
        )));
    }
    let has_key = matched.idempotency().is_some() && context.head.headers.contains_key(context.gate.spec.key_header());
    let is_keyed = matched.route.idempotency.is_some() && matched.idempotency().is_some();
    if (is_keyed || has_key || matched.reads_body()) && cors::preflight_method(context.head).is_none() {
        let problem = Problem::invalid(format!(
            "the route {} has idempotency, or a limit by a part of the body: its requests must pass through the gate",
            matched.route.path
        ));
        return Err(with_parser_guess_hint(!is_keyed && !matched.without_guesses().reads_body(), problem));
    }
    let mut plan = context.plan_checks(&matched, &[]).await?;
    context.record_skipped_shadow_limits(&plan);
    // A preflight has no entry in `plan.limits`. Its limit is the gate's own, so it doesn't matter which keys the
    // proxy's API token is bound to.
    for (at, (limit, item)) in plan.limits.iter().zip(&plan.checks).enumerate() {
        let needs_response = limit.options.field_needing_response();
        if needs_response.is_some() && matched.is_shadow(limit) {
            context.record_unreadable_shadow_key(limit);
        } else if let Some(field) = needs_response {
            let problem = Problem::invalid(format!(
                "the route {} has a limit with {field}, which needs the answer of the API: its requests must pass through the gate",
                matched.route.path
            ));
            return Err(with_parser_guess_hint(plan.guessed.contains(&at), problem));
        }
        caller.check_limit_key(&item.key)?;
    }
    let mut limit_headers = HeaderMap::new();
    let mut checked = context.check_without_leases(&plan, &mut limit_headers).await;
    if let Err(refusal) = &checked
        && let Some(newer) = context.replan_after_denial(refusal, (&matched, &[]), &plan).await?
    {
        newer.checks.iter().try_for_each(|item| caller.check_limit_key(&item.key))?;
        (plan, limit_headers) = (newer, HeaderMap::new());
        checked = context.check_without_leases(&plan, &mut limit_headers).await;
    }
    added.extend(limit_headers);
    checked?;
    added.extend(plan.account.as_ref().and_then(account_header));
    Ok(())
}

/// Reconstructs the head of the client's original request from the proxy's headers.
fn original_request_head(mut head: Head, proxy: &ForwardAuthProxy) -> Result<Head, Problem> {
    let one = |name: &HeaderName| {
        let mut values = head.headers.get_all(name).iter();
        values.next().filter(|_| values.next().is_none()).and_then(|value| value.to_str().ok())
    };
    let missing = |name: &HeaderName| Problem::invalid(format!("{} must send {name} once", proxy.name));
    // Parsing would drop everything after `#`, but the proxy may forward it.
    if one(&proxy.uri).is_some_and(|uri| uri.contains('#')) {
        return Err(Problem::invalid("the path and the query must not contain #; write it as %23"));
    }
    let uri = one(&proxy.uri).and_then(|uri| uri.parse::<Uri>().ok()).ok_or_else(|| missing(&proxy.uri))?;
    let method = one(&proxy.method).and_then(|method| Method::from_bytes(method.as_bytes()).ok());
    (head.method, head.uri) = (method.ok_or_else(|| missing(&proxy.method))?, uri);
    head.headers.remove(PROXY_TOKEN_HEADER);
    Ok(head)
}
