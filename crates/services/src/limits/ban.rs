//! Bans a key for a given time.

use onceward_core::limits::{BanCause, BanCommand, BanReply};
use onceward_http::{
    audit,
    problem::{Code, Problem, policy_not_found, policy_replaced_problem},
};
use onceward_shard::ServiceError;
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use super::{key_warnings, result::ceil_ms};
use crate::Services;

#[derive(Serialize, ToSchema)]
#[schema(as = Ban)]
pub struct BanAnswerBody {
    /// The time until the ban ends.
    banned_for_ms: u64,
    /// Why requests probably don't have this key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// Bans a key. The arguments are already validated.
pub async fn ban(
    services: &Services,
    policy: String,
    key: String,
    ban_ms: u64,
    deadline: Instant,
) -> Result<BanAnswerBody, Problem> {
    audit::add_event_detail("ban_ms", ban_ms);
    let warnings = Vec::from_iter(
        services.node.cached_policy(&policy).and_then(|it| key_warnings::unlikely_key_warning(services, &it, &key)),
    );
    let command = BanCommand { policy: policy.clone(), key, cause: BanCause::Person { for_us: ban_ms * 1_000 } };
    let no_effect_problem = |why: &str| Problem::new(Code::Conflict, format!("{why}, so a ban would refuse nothing"));
    Err(match services.node.ban(command, deadline).await? {
        BanReply::Banned { left_us } => return Ok(BanAnswerBody { banned_for_ms: ceil_ms(left_us), warnings }),
        BanReply::PolicyNotFound => policy_not_found(&policy),
        BanReply::Misplaced => policy_replaced_problem(&policy),
        BanReply::NotARate => Problem::invalid(format!(
            "{policy:?} has a quota or slots, and only a rate has bans; block the key with the override \"deny\""
        )),
        BanReply::Exempt => no_effect_problem(&format!("the key is exempt from {policy:?}")),
        BanReply::Shadow => no_effect_problem(&format!("{policy:?} is a shadow")),
        BanReply::Waits => Problem::unavailable("not applied: the key's shard has just changed its leader"),
        BanReply::BansNobody => ServiceError::Unknown.into(),
    })
}
