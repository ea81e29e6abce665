//! Finds the keys that are currently banned, on all shards.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use futures::future::try_join_all;
use onceward_core::{
    cluster::ShardId,
    codec::keys::Kind,
    limits::{BansPage, BansQuery, EffectiveRule, ListedBan, Policy, PolicySpec, bounds::KEY_BYTES_MAX},
    query,
};
use onceward_http::{json::Validator, problem::Problem};
use onceward_shard::ServiceError;
use onceward_traffic::RefusalSearch;
use serde::Serialize;
use utoipa::ToSchema;

use super::{data_shard_count, paging::PaginationParams, reset, result::ceil_ms, shard_of};
use crate::{Services, instant::Instant, now_ms};

#[derive(Serialize, ToSchema)]
#[schema(as = Bans)]
pub struct BansBody {
    pub data: Vec<BannedBody>,
    /// Pass it as `iterator` to get the next page. Null at the end of the list.
    pub iterator: Option<String>,
    pub done: bool,
}

#[derive(Serialize, ToSchema)]
#[schema(as = BannedKey)]
pub struct BannedBody {
    /// For a rate without a policy, it is like `=100/min`.
    pub policy: String,
    pub key: String,
    /// Who began the ban: a `person`, or the `policy` with its `ban_ms`.
    pub by: &'static str,
    /// The time until the ban ends.
    pub banned_for_ms: u64,
    #[schema(value_type = String, format = DateTime)]
    pub ends_at: Instant,
    /// False while the key is exempt or the policy is a shadow. The ban refuses again if that ends first.
    pub enforced: bool,
}

impl BannedBody {
    fn new(services: &Services, ListedBan { policy, key, left_us, is_by_person }: ListedBan) -> BannedBody {
        let hides = |spec: &PolicySpec| spec.is_shadow || spec.resolve_rule(&key, None) == EffectiveRule::Exempt;
        let enforced = !services.node.cached_policy(&policy).is_some_and(|it| hides(&it.spec));
        let (by, banned_for_ms) = (if is_by_person { "person" } else { "policy" }, ceil_ms(left_us));
        BannedBody {
            policy,
            key,
            by,
            banned_for_ms,
            ends_at: Instant::from_wall_ms(now_ms() + banned_for_ms),
            enforced,
        }
    }
}

/// Returns a key's ban. Unlike the key's usage, this shows it also if a plan, an exemption or a shadow decides the checks.
pub async fn ban_of_key(
    services: &Services,
    policy: &Policy,
    key: &str,
    deadline: tokio::time::Instant,
) -> Result<Option<BannedBody>, Problem> {
    let query = query::Query::Bans(BansQuery::from_key(policy.name.as_str(), key));
    let answer = services.node.query(shard_of(services, policy, key), query, deadline).await?;
    let page: BansPage = answer.try_into().map_err(|_| ServiceError::Unknown)?;
    Ok(page.bans.into_iter().find(|ban| ban.key == key).map(|ban| BannedBody::new(services, ban)))
}

/// Returns the page of bans that a query asks for.
pub async fn handle_list_request(
    services: &Services,
    mut parameters: Vec<(String, String)>,
    deadline: tokio::time::Instant,
) -> Result<BansBody, Problem> {
    let [text, policy] = ["q", "policy"].map(|name| {
        let at = parameters.iter().position(|(given, _)| given == name)?;
        Some(parameters.remove(at).1).filter(|value| !value.is_empty())
    });
    let mut validator = Validator::default();
    let in_index = |row: Vec<u8>| (Kind::from_key(&row) == Some(Kind::Ban)).then(|| Bytes::from(row));
    let PaginationParams { limit, after } =
        PaginationParams::parse(&mut validator, parameters, in_index, Some("q, policy"));
    if text.as_ref().is_some_and(|text| text.len() > KEY_BYTES_MAX) {
        validator.reject("q", format!("must have at most {KEY_BYTES_MAX} bytes, as a key has"));
    }
    validator.finish(Some(()))?;
    let policy = reset::parse_policy_filter(&policy.unwrap_or_default())?;
    if let Some(name) = &policy {
        reset::resolve_policy(services, name, deadline).await?;
    }
    let texts = text.map(|text| RefusalSearch { text, ..RefusalSearch::default() }.search_terms()).unwrap_or_default();
    find_bans(services, BansQuery { policy, texts, after, limit: limit as u32 }, deadline).await
}

/// Returns a page of matching bans. Every page but the last is filled to the query's limit.
pub async fn find_bans(
    services: &Services,
    mut query: BansQuery,
    deadline: tokio::time::Instant,
) -> Result<BansBody, Problem> {
    let (limit, mut data) = (query.limit as usize, Vec::new());
    // A search may scan many bans without a match, so repeat the query until the page is full.
    loop {
        query.limit = (limit - data.len()) as u32;
        let BansPage { bans, more_after } = query_all_shards(services, &query, deadline).await?;
        data.extend(bans.into_iter().map(|ban| BannedBody::new(services, ban)));
        if more_after.is_none() || data.len() == limit {
            let iterator = more_after.map(|row| URL_SAFE_NO_PAD.encode(row));
            return Ok(BansBody { data, done: iterator.is_none(), iterator });
        }
        query.after = more_after;
    }
}

async fn query_all_shards(
    services: &Services,
    query: &BansQuery,
    deadline: tokio::time::Instant,
) -> Result<BansPage, ServiceError> {
    // Keys are spread evenly, so twice its share of the page is nearly always enough from each shard.
    let shards = data_shard_count(services);
    let share = BansQuery { limit: query.limit.min(2 * query.limit / u32::from(shards) + 8), ..query.clone() };
    let read = async |shard| -> Result<BansPage, ServiceError> {
        let answer = services.node.query(ShardId(shard), query::Query::Bans(share.clone()), deadline).await?;
        answer.try_into().map_err(|_| ServiceError::Unknown)
    };
    Ok(BansPage::merged(try_join_all((1..=shards).map(read)).await?, query.limit as usize))
}
