//! Reads the audit log, page by page.

use onceward_core::{
    audit::{AuditEntry, AuditPage, AuditQuery},
    cluster::ShardId,
    query,
};
use onceward_http::problem::Problem;

use crate::Services;

pub async fn read_page(
    services: &Services,
    query: AuditQuery,
    deadline: tokio::time::Instant,
) -> Result<Vec<AuditEntry>, Problem> {
    let answer = services.node.query(ShardId::SYSTEM, query::Query::Audit(query), deadline).await?;
    Ok(AuditPage::try_from(answer)?.0)
}
