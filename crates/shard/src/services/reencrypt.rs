//! Re-encrypts the secret values of all gates and endpoints, page by page. The system shard comes first, because data
//! shards copy their operational endpoints from it.

use onceward_core::{
    cluster::ShardId,
    query::Query,
    webhooks::{EndpointKey, Reencrypt, SealedSecret, SecretPurpose, SecretReplacement, SecretsPage},
};
use tokio::time::Instant;

use crate::{protocol::outcome::ServiceError, routing::router::Router, services::gates};

/// A callback that returns the re-encrypted form of a secret value, or `None` if the value needs no change.
pub type ReencryptFn<'a> = &'a (dyn Fn(SecretPurpose, &SealedSecret) -> Option<SealedSecret> + Send + Sync);

/// A position in the scan over the endpoints of all shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReencryptCursor {
    pub shard: ShardId,
    pub after: Option<EndpointKey>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReencryptProgress {
    pub replaced: u32,
    /// The position at which to continue, or `None` after the last page.
    pub next: Option<ReencryptCursor>,
}

pub(crate) async fn reencrypt_page(
    router: &Router,
    ReencryptCursor { shard, after }: ReencryptCursor,
    encrypt: ReencryptFn<'_>,
    deadline: Instant,
) -> Result<ReencryptProgress, ServiceError> {
    if shard.0 > router.context.manifest.data_shards {
        return Ok(ReencryptProgress { replaced: 0, next: None });
    }
    let page: SecretsPage = router.query(shard, Query::Secrets { after }, deadline).await.into_result()?;
    let next = match page.endpoints.last() {
        Some((last, _)) => ReencryptCursor { shard, after: Some(*last) },
        None => ReencryptCursor { shard: ShardId(shard.0 + 1), after: None },
    };
    let replacement = |(purpose, old)| Some(SecretReplacement { purpose, new: encrypt(purpose, &old)?, old });
    let endpoints =
        page.endpoints.into_iter().map(|(key, values)| (key, values.into_iter().filter_map(replacement).collect()));
    let endpoints = endpoints.filter(|(_, values): &(_, Vec<_>)| !values.is_empty()).collect();
    let mut commands = vec![Reencrypt { endpoints, gate: None }];
    if shard.is_system() && after.is_none() {
        for gate in gates::list(router, deadline).await? {
            let values: Vec<_> =
                gate.spec.secrets().filter_map(|it| replacement((SecretPurpose::Receiving, it.clone()))).collect();
            commands
                .push(Reencrypt { endpoints: Vec::new(), gate: (!values.is_empty()).then_some((gate.name, values)) });
        }
    }
    let mut replaced = 0;
    for command in commands.into_iter().filter(|it| !it.endpoints.is_empty() || it.gate.is_some()) {
        let count = router.submit_idempotent(shard, command, deadline).await.0.into_result()?;
        replaced += count.ok_or(ServiceError::Unknown)?;
    }
    Ok(ReencryptProgress { replaced, next: Some(next) })
}
