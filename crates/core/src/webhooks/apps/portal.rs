//! Tokens for the page where customers manage their endpoints. A token opens one application, and ends by itself.

use serde::{Deserialize, Serialize};

use super::app::AppView;
use crate::{
    codec::keys,
    id::{AppId, PortalTokenId, Stamp},
    names::{AppRef, Name},
    rows::{ReadRows, RowsError, read},
    time::ShardTime,
    webhooks::{
        command::{Changed, Refusal, WebhookReply},
        transaction::{WebhookTx, app_of_id},
    },
};

/// SHA-256 of a token's secret part. Nobody can open the page with it.
pub type TokenHash = [u8; 32];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreatePortalToken {
    pub app: AppRef,
    #[serde(with = "serde_bytes")]
    pub hash: TokenHash,
    pub ttl_us: u64,
    /// Event types with one of these flags are shown, and those without a flag.
    pub feature_flags: Vec<Name>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PortalTokenRow {
    pub app: AppId,
    #[serde(with = "serde_bytes")]
    pub hash: TokenHash,
    pub expires_at: ShardTime,
    /// Display time.
    pub expires_wall_ms: u64,
    pub feature_flags: Vec<Name>,
}

/// A token, and the application that it opens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortalTokenView {
    pub app: AppView,
    #[serde(with = "serde_bytes")]
    pub hash: TokenHash,
    /// Display time.
    pub expires_wall_ms: u64,
    pub feature_flags: Vec<Name>,
}

impl CreatePortalToken {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>, stamp: Stamp) -> Changed {
        let app = tx.find_app(&self.app)?.ok_or(Refusal::NoApp)?.id;
        let id = PortalTokenId(tx.next_id(stamp.nonce)?);
        let token = PortalTokenRow {
            app,
            hash: self.hash,
            expires_at: tx.now.plus_us(self.ttl_us),
            expires_wall_ms: stamp.wall_ms.saturating_add(self.ttl_us / 1_000),
            feature_flags: self.feature_flags.clone(),
        };
        let row = keys::portal_token(id);
        tx.file(&row, token.expires_at);
        tx.put(row, &token);
        Ok(WebhookReply::PortalToken(id))
    }
}

/// Withdraws a token. It may be gone already.
pub(crate) fn delete(tx: &mut WebhookTx<'_>, token: PortalTokenId) -> Changed {
    let row = keys::portal_token(token);
    if read::<PortalTokenRow>(tx.rows, &row)?.is_some() {
        tx.delete(row);
    }
    Ok(WebhookReply::Done)
}

/// `None` if there is no such token, or if its application is deleted.
pub(crate) fn get(rows: &dyn ReadRows, token: PortalTokenId) -> Result<Option<PortalTokenView>, RowsError> {
    let Some(row) = read::<PortalTokenRow>(rows, &keys::portal_token(token))? else { return Ok(None) };
    let PortalTokenRow { app, hash, expires_wall_ms, feature_flags, .. } = row;
    let app = app_of_id(rows, app)?;
    Ok(app.map(|app| PortalTokenView { app: app.view(), hash, expires_wall_ms, feature_flags }))
}
