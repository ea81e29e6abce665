//! `/v1/cluster/restored`: shows what a restored cluster may have lost, and resumes the webhook deliveries and unknown
//! idempotency keys that it blocks after a restore.

use axum::{Json, extract::State};
use futures::future::try_join_all;
use onceward_core::{
    cluster::ShardId,
    operation::Operation,
    query::Query,
    restore::{RestoreRecord, ResumeAfterRestore},
};
use onceward_http::{
    Routes,
    audit::{
        AuditMode::{Change, Unaudited},
        AuditSection,
    },
    auth::AccessRequirement::Unbound,
    call::Deadline,
    openapi::{NotAppliedResponse, SafeToRepeat},
    problem::{Code, Problem},
    routes,
};
use onceward_services::{Services, instant::Instant};
use onceward_settings::Permission;
use onceward_shard::ServiceError;
use serde::Serialize;
use utoipa::ToSchema;

pub(crate) fn routes(services: &Services) -> Routes {
    routes! { services;
        get_restored => Unbound(Permission::Cluster), Unaudited;
        release_deliveries => Unbound(Permission::Cluster), Change(AuditSection::Cluster);
        trust_unknown_keys => Unbound(Permission::Cluster), Change(AuditSection::Cluster);
    }
}

/// The latest restore of the cluster. Without one, the other fields are null, 0 or false.
#[derive(Default, Serialize, ToSchema)]
#[schema(as = Restored)]
pub struct RestoredBody {
    /// Whether `onceward restore` or `onceward recover` made this cluster.
    restored: bool,
    /// Where its data came from, in words.
    source: Option<String>,
    former_cluster_id: Option<String>,
    /// The old cluster's writes since this time may be missing.
    #[schema(value_type = Option<String>, format = "date-time")]
    lost_from: Option<Instant>,
    #[schema(value_type = Option<String>, format = "date-time")]
    restored_at: Option<Instant>,
    /// How many idempotency keys had no outcome at the restore, and so began as `indeterminate`.
    indeterminate_keys: u64,
    /// No webhook is sent.
    deliveries_held: bool,
    /// A key without a record counts as `indeterminate`.
    unknown_keys_doubted: bool,
}

impl From<RestoreRecord> for RestoredBody {
    fn from(restored: RestoreRecord) -> RestoredBody {
        RestoredBody {
            restored: true,
            source: Some(restored.source),
            former_cluster_id: Some(format!("{:032x}", restored.previous_cluster_id)),
            lost_from: Some(Instant::from_wall_ms(restored.lost_from_wall_ms)),
            restored_at: Some(Instant::from_wall_ms(restored.restored_wall_ms)),
            indeterminate_keys: restored.indeterminate,
            deliveries_held: restored.holds_deliveries,
            unknown_keys_doubted: restored.doubts_keys,
        }
    }
}

/// Returns the time range a restored cluster may have lost, and what it holds back.
#[utoipa::path(
    get, path = "/v1/cluster/restored", tag = "cluster",
    responses((status = 200, description = "the latest restore, if there was one", body = RestoredBody), NotAppliedResponse)
)]
pub async fn get_restored(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
) -> Result<Json<RestoredBody>, Problem> {
    Ok(Json(read_restore_state(&services, deadline).await?.map(RestoredBody::from).unwrap_or_default()))
}

/// Lets a restored cluster send webhooks.
///
/// The deliveries that were pending in the backup are sent, even if the old cluster has sent them since.
#[utoipa::path(
    post, path = "/v1/cluster/restored/release-deliveries", tag = "cluster",
    responses(
        (status = 200, description = "deliveries are released, now or before", body = RestoredBody),
        (status = 409, description = "conflict: the cluster was never restored"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn release_deliveries(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
) -> Result<Json<RestoredBody>, Problem> {
    resume_on_all_shards(&services, ResumeAfterRestore::Deliveries, deadline).await
}

/// Lets a restored cluster begin idempotency keys of which it has no record.
///
/// A key whose record was lost then runs again, unless it was settled before.
#[utoipa::path(
    post, path = "/v1/cluster/restored/trust-unknown-keys", tag = "cluster",
    responses(
        (status = 200, description = "unknown keys can begin, or already could", body = RestoredBody),
        (status = 409, description = "conflict: the cluster was never restored"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn trust_unknown_keys(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
) -> Result<Json<RestoredBody>, Problem> {
    resume_on_all_shards(&services, ResumeAfterRestore::UnknownKeys, deadline).await
}

async fn read_restore_state(
    services: &Services,
    deadline: tokio::time::Instant,
) -> Result<Option<RestoreRecord>, ServiceError> {
    services
        .node
        .query(ShardId::SYSTEM, Query::RestoreRecord, deadline)
        .await?
        .try_into()
        .map_err(|_| ServiceError::Unknown)
}

/// Resumes `what` on all shards. The system shard comes last, so it reports `what` as blocked for as long as any shard
/// may still block it.
async fn resume_on_all_shards(
    services: &Services,
    what: ResumeAfterRestore,
    deadline: tokio::time::Instant,
) -> Result<Json<RestoredBody>, Problem> {
    if read_restore_state(services, deadline).await?.is_none() {
        return Err(Problem::new(Code::Conflict, "this cluster was never restored, so it holds nothing back"));
    }
    let send = |shard| services.node.submit(shard, what.into(), deadline);
    let data_shards =
        services.node.shard_statuses().into_iter().map(|shard| shard.id).filter(|shard| !shard.is_system());
    let sent = async {
        try_join_all(data_shards.map(send)).await.ok()?;
        ResumeAfterRestore::reply(send(ShardId::SYSTEM).await.ok()?).ok()?
    };
    // After any failure the outcome is unknown, because some shards may have applied the command.
    Ok(Json(sent.await.ok_or(ServiceError::Unknown)?.into()))
}
