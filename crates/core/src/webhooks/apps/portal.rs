//! Access tokens for the portal, where customers manage their endpoints. A token grants access to one application, and
//! expires automatically.

use serde::{Deserialize, Serialize};

use super::app::AppView;
use crate::{
    codec::keys,
    id::{AppId, CreationContext, PortalTokenId},
    names::{AppRef, Name},
    rows::{ReadRows, RowsError, read},
    time::ShardTime,
    webhooks::{
        command::{ActionResult, WebhookRefusal, WebhookReply},
        transaction::{WebhookTx, find_app_by_id},
    },
};

/// The SHA-256 of a token's secret part. The hash alone grants no access to the portal.
pub type TokenHash = [u8; 32];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreatePortalToken {
    pub app: AppRef,
    #[serde(with = "serde_bytes")]
    pub hash: TokenHash,
    pub ttl_us: u64,
    /// The portal shows the event types that have one of these feature flags, or no flag at all.
    pub feature_flags: Vec<Name>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PortalTokenRow {
    pub app: AppId,
    #[serde(with = "serde_bytes")]
    pub hash: TokenHash,
    pub expires_at: ShardTime,
    /// The expiry time by the wall clock, only for display.
    pub expires_wall_ms: u64,
    pub feature_flags: Vec<Name>,
}

/// A portal token, and the application to which it grants access.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortalTokenView {
    pub app: AppView,
    #[serde(with = "serde_bytes")]
    pub hash: TokenHash,
    /// The expiry time by the wall clock, only for display.
    pub expires_wall_ms: u64,
    pub feature_flags: Vec<Name>,
}

impl CreatePortalToken {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>, creation: CreationContext) -> ActionResult {
        let app = tx.find_app(&self.app)?.ok_or(WebhookRefusal::NoApp)?.id;
        let id = PortalTokenId(tx.next_id(creation.nonce)?);
        let token = PortalTokenRow {
            app,
            hash: self.hash,
            expires_at: tx.now.plus_us(self.ttl_us),
            expires_wall_ms: creation.wall_ms.saturating_add(self.ttl_us / 1_000),
            feature_flags: self.feature_flags.clone(),
        };
        let row = keys::portal_token(id);
        tx.schedule_expiry(&row, token.expires_at);
        tx.put(row, &token);
        Ok(WebhookReply::PortalToken(id))
    }
}

/// Revokes a portal token. It succeeds even if the token no longer exists.
pub(crate) fn delete(tx: &mut WebhookTx<'_>, token: PortalTokenId) -> ActionResult {
    let row = keys::portal_token(token);
    if read::<PortalTokenRow>(tx.rows, &row)?.is_some() {
        tx.delete(row);
    }
    Ok(WebhookReply::Done)
}

/// Looks up a portal token. Returns `None` if it doesn't exist, or if its application was deleted.
pub(crate) fn get(rows: &dyn ReadRows, token: PortalTokenId) -> Result<Option<PortalTokenView>, RowsError> {
    let Some(row) = read::<PortalTokenRow>(rows, &keys::portal_token(token))? else { return Ok(None) };
    let PortalTokenRow { app, hash, expires_wall_ms, feature_flags, .. } = row;
    let app = find_app_by_id(rows, app)?;
    Ok(app.map(|app| PortalTokenView { app: app.view(), hash, expires_wall_ms, feature_flags }))
}
