//! Refuses the requests whose usage a route's limits would not see.

use axum::http::HeaderMap;
use onceward_core::gates::RouteMatch;
use onceward_http::problem::Problem;

use super::{completions::BackgroundDetector, connection::is_upgrade, context::with_parser_guess_hint};

pub fn reject_free_websocket(matched: &RouteMatch<'_, '_>, headers: &HeaderMap) -> Result<(), Problem> {
    let is_free =
        |matched: &RouteMatch<'_, '_>| matched.enforced_limits().any(|limit| limit.options.websocket_evades_cost());
    if is_upgrade(headers) && is_free(matched) {
        let problem = Problem::invalid("this route is charged by the usage in its answers, so it takes no WebSockets");
        return Err(with_parser_guess_hint(!is_free(&matched.without_guesses()), problem));
    }
    Ok(())
}

pub fn reject_background_call(matched: &RouteMatch<'_, '_>, body: &[u8]) -> Result<(), Problem> {
    match matched.refuses_background_requests() && BackgroundDetector::default().push(body) {
        true => Err(background_problem(matched)),
        false => Ok(()),
    }
}

pub fn background_problem(matched: &RouteMatch<'_, '_>) -> Problem {
    let problem = Problem::invalid("this API takes no calls with \"background\": true, and JSON only in UTF-8");
    with_parser_guess_hint(!matched.without_guesses().refuses_background_requests(), problem)
}
