//! `/v1/cluster/backup`: the calls with which `onceward backup` reads the shards and reports a successful backup.

use std::io;

use axum::{
    Json,
    body::Body,
    extract::State,
    http::{HeaderName, StatusCode, header},
    response::{IntoResponse, Response},
};
use futures::StreamExt;
use onceward_core::{
    backup::{BackupCommand, CompletedBackup},
    cluster::ShardId,
    command::Command,
    system::SystemCommand,
};
use onceward_http::{
    Routes,
    audit::{
        AuditMode::{Change, Secret, Unaudited},
        AuditSection,
    },
    auth::AccessRequirement::Unbound,
    call::{Deadline, JsonBody, PathSegments},
    openapi::{NotAppliedResponse, SafeToRepeat},
    problem::Problem,
    routes,
};
use onceward_services::{Services, bounds::LIMITS_BODY_BYTES_MAX, now_ms};
use onceward_settings::Permission;
use onceward_shard::{BackupStatus, ShardExport};
use serde::{Deserialize, Serialize};
use tracing::warn;
use utoipa::ToSchema;

const ID_BYTES_MAX: usize = 64;

pub(crate) fn routes(services: &Services) -> Routes {
    routes! { services;
        backup_status => Unbound(Permission::Backups), Unaudited;
        export_shard => Unbound(Permission::Backups), Secret(AuditSection::Cluster);
        note_backup => Unbound(Permission::Backups), Change(AuditSection::Cluster), LIMITS_BODY_BYTES_MAX;
    }
}

#[derive(Serialize, ToSchema)]
#[schema(as = BackupStatus)]
pub struct StatusBody {
    cluster_id: String,
    format: u16,
    /// A backup has the shards from 0 to this number.
    data_shards: u16,
    /// This node's wall clock, in milliseconds since 1970.
    now_ms: u64,
    /// The last successful backup. Null if there was none.
    last: Option<BackupBody>,
}

/// A backup that was stored completely.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Backup)]
pub struct BackupBody {
    /// 1 to 64 letters, digits and hyphens.
    id: String,
    /// `now_ms` of the status that was read before the first shard.
    began_ms: u64,
    /// The size of its files.
    bytes: u64,
}

/// Returns what a backup of this cluster consists of, and the last successful backup.
#[utoipa::path(
    get, path = "/v1/cluster/backup", tag = "cluster",
    responses(
        (status = 200, description = "the status", body = StatusBody),
        (status = 409, description = "conflict: the upgrade is not finished"),
        NotAppliedResponse,
    )
)]
pub async fn backup_status(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
) -> Result<Json<StatusBody>, Problem> {
    let BackupStatus { cluster_id, data_shards, last } = services.node.backup_status(deadline).await?;
    Ok(Json(StatusBody {
        cluster_id: format!("{cluster_id:032x}"),
        format: services.node.format().0,
        data_shards,
        now_ms: now_ms(),
        last: last.map(|CompletedBackup { id, began_ms, bytes }| BackupBody { id, began_ms, bytes }),
    }))
}

/// Streams all rows of a shard, secrets included, at one applied index.
///
/// The rows include everything acknowledged before the call. The headers `Onceward-Cluster-Id`, `Onceward-Term` and
/// `Onceward-Index` identify their source. If a node fails or stops, the body ends without its footer.
#[utoipa::path(
    get, path = "/v1/cluster/backup/shards/{shard}", tag = "cluster", params(("shard" = u16, Path)),
    responses(
        (status = 200, description = "the shard's file of a backup", content_type = "application/octet-stream"),
        (status = 404, description = "not_found: no such shard"),
        (status = 409, description = "conflict: the upgrade is not finished"),
        NotAppliedResponse,
    )
)]
pub async fn export_shard(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    PathSegments(shard): PathSegments<String>,
) -> Result<Response, Problem> {
    let no_shard = || Problem::not_found("there is no such shard; GET /v1/cluster/backup tells how many there are");
    let shard = ShardId(shard.parse().map_err(|_| no_shard())?);
    let export = services.node.export_shard(shard, services.backup_bytes_per_s, deadline).await?;
    let ShardExport { cluster_id, term, index, chunks } = export.ok_or_else(no_shard)?;
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CACHE_CONTROL, "no-store".to_owned()),
        (HeaderName::from_static("onceward-cluster-id"), format!("{cluster_id:032x}")),
        (HeaderName::from_static("onceward-term"), term.to_string()),
        (HeaderName::from_static("onceward-index"), index.to_string()),
    ];
    let chunks = chunks.take_until(services.frontend.stopping.clone().cancelled_owned()).map(move |chunk| {
        chunk.inspect_err(|error| warn!(%shard, error, "a shard was not sent to its end")).map_err(io::Error::other)
    });
    Ok((headers, Body::from_stream(chunks)).into_response())
}

/// Records a completed backup. The metric for the last successful backup then shows its time.
#[utoipa::path(
    put, path = "/v1/cluster/backup/last", tag = "cluster", request_body = BackupBody,
    responses(
        (status = 204, description = "it is noted"),
        (status = 400, description = "invalid_request"),
        (status = 409, description = "conflict: the upgrade is not finished"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn note_backup(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    JsonBody(body): JsonBody,
) -> Result<StatusCode, Problem> {
    let is_id = |id: &str| {
        (1..=ID_BYTES_MAX).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let body = serde_json::from_slice::<BackupBody>(&body).ok().filter(|body| is_id(&body.id));
    let BackupBody { id, began_ms, bytes } = body.ok_or_else(|| {
        Problem::invalid(format!(
            "the body must have id (1 to {ID_BYTES_MAX} letters, digits and hyphens), and the whole numbers began_ms and bytes"
        ))
    })?;
    // A time in the future would silence the alert about an overdue backup.
    let backup = CompletedBackup { id, began_ms: began_ms.min(now_ms()), bytes };
    let note = SystemCommand::Backup(BackupCommand::Record { backup, scheduled_by: None });
    services.node.submit(ShardId::SYSTEM, Command::System(note), deadline).await?;
    Ok(StatusCode::NO_CONTENT)
}
