//! Resets the counters of limits whose `resets` list has the response's status, as after a successful login.

use std::time::Duration;

use axum::http::StatusCode;
use futures::future::join_all;
use onceward_core::{gates::RequestPlan, limits::ResetCommand};
use onceward_gates::Gateway;
use onceward_services::limits::reset::submit_reset;
use tokio::time::Instant;
use tracing::warn;

/// The longest that the response is delayed for a reset. If the reset fails, the key only keeps its count.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Returns the resets that a response with this status triggers. A key in which the client's address replaces a missing
/// part is never reset.
pub fn commands_for(plan: &RequestPlan<'_>, status: StatusCode) -> Vec<ResetCommand> {
    let is_complete = |at: usize| plan.missing.iter().all(|(lacking, _)| *lacking != at);
    let limits = plan.limits.iter().zip(&plan.checks).take(plan.may_reset).enumerate();
    limits
        .filter(|(at, (limit, _))| limit.options.resets.contains(&status.as_u16()) && is_complete(*at))
        .map(|(_, (_, item))| ResetCommand { policy: item.policy.clone(), key: item.key.clone(), only_rates: true })
        .collect()
}

pub async fn send(gateway: &Gateway, commands: Vec<ResetCommand>) {
    let deadline = Instant::now() + WAIT_MAX;
    let outcomes =
        join_all(commands.into_iter().map(|command| submit_reset(&gateway.services, command, deadline))).await;
    for problem in outcomes.into_iter().filter_map(Result::err) {
        warn!(detail = problem.detail, "a limit of a gate was not reset");
    }
}
