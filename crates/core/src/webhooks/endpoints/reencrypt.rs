//! Key rotation: replaces the secrets of endpoints and gates with the same values encrypted under another key.
//!
//! `apply` has no encryption keys. So a node reads the secrets, re-encrypts them, and sends each new ciphertext with
//! the old one as a compare-and-swap. A secret that was changed in between is left as it is.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::operational;
use crate::{
    codec::keys::{self, Kind},
    format::Format,
    gates::GateName,
    replay,
    rows::{ReadRows, RowsError, Table, decode, read},
    sealed::{SealedSecret, SecretPurpose, SecretReplacement},
    system,
    webhooks::{EndpointKey, rows::EndpointRow, transaction::WebhookTx},
};

const PAGE_ROWS: usize = 256;
/// The maximum size of a page of secrets. The resulting command contains each value twice, and must fit into a log
/// entry.
const PAGE_BYTES: usize = 128 << 10;

/// A page of a shard's endpoints with their secrets, sorted by id. An empty page marks the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretsPage {
    pub endpoints: Vec<(EndpointKey, Vec<(SecretPurpose, SealedSecret)>)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reencrypt {
    pub endpoints: Vec<(EndpointKey, Vec<SecretReplacement>)>,
    /// The replacements for one gate's secrets. Only the system shard has gates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gate: Option<(GateName, Vec<SecretReplacement>)>,
}

impl Reencrypt {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>) -> Result<Option<u32>, RowsError> {
        if replay::refuses_reencryption(tx)? {
            return Ok(None);
        }
        let mut replaced = match &self.gate {
            Some((gate, replacements)) => system::replace_gate_secrets(tx.rows, gate, replacements)?,
            None => 0,
        };
        for (endpoint, replacements) in &self.endpoints {
            let Some(mut row) = read::<EndpointRow>(tx.rows, &keys::endpoint(*endpoint))? else { continue };
            split_off_path(tx.rows, &mut row)?;
            for (purpose, value) in secrets_mut(&mut row) {
                if let Some(replacement) =
                    replacements.iter().find(|replacement| replacement.applies_to(purpose, value))
                {
                    *value = replacement.new.clone();
                    replaced += 1;
                }
            }
            tx.put_endpoint(*endpoint, &row);
            // Only the system shard creates new revisions. On a data shard, the revision identifies the copy that it
            // has.
            if tx.is_system_shard() {
                operational::bump_revision_if_operational(tx, endpoint.app)?;
            }
        }
        Ok(Some(replaced))
    }
}

impl SecretReplacement {
    pub(crate) fn applies_to(&self, purpose: SecretPurpose, value: &SealedSecret) -> bool {
        self.purpose == purpose && self.old == *value && self.new.value_len() == value.value_len()
    }
}

/// Makes a secret path that was stored as a part of the URL one of the row's secrets.
fn split_off_path(rows: &dyn ReadRows, row: &mut EndpointRow) -> Result<(), RowsError> {
    if !replay::lacks_sealed_paths(rows)? {
        row.spec.split_off_path(Format::load(rows)?);
    }
    Ok(())
}

fn secrets_mut(row: &mut EndpointRow) -> impl Iterator<Item = (SecretPurpose, &mut SealedSecret)> {
    let used = (!row.spec.is_inbox()).then_some(&mut row.secret);
    let secrets = row.previous_secrets.iter_mut().map(|former| &mut former.secret).chain(used);
    let headers = row.headers.values_mut().map(|value| (SecretPurpose::Header, value));
    let password = row.spec.password.iter_mut().map(|value| (SecretPurpose::Password, value));
    let client = row.spec.options.oauth.iter_mut().flat_map(|oauth| &mut oauth.client_secret);
    let client = client.map(|value| (SecretPurpose::ClientSecret, value));
    let second = row.spec.options.second_signature.iter_mut().flat_map(|signature| &mut signature.secret);
    let second = second.map(|value| (SecretPurpose::SecondSignature, value));
    secrets
        .map(|secret| (SecretPurpose::Signing, secret.key_mut()))
        .chain(headers)
        .chain(password)
        .chain(client)
        .chain(second)
}

/// Returns the secrets in an encoded endpoint row.
pub(crate) fn secrets_in_endpoint_row(key: &[u8], row: &[u8]) -> Result<Vec<SealedSecret>, RowsError> {
    Ok(secrets_mut(&mut decode(key, row)?).map(|(_, value)| value.clone()).collect())
}

pub fn list_secrets(rows: &dyn ReadRows, after: Option<EndpointKey>) -> Result<SecretsPage, RowsError> {
    let after: Option<Bytes> = after.map(keys::endpoint);
    let (mut endpoints, mut bytes) = (Vec::new(), 0);
    for (key, value) in rows.scan(Table::State, &Kind::Endpoint.prefix(), after.as_deref(), PAGE_ROWS)? {
        let mut row = decode(&key, &value)?;
        split_off_path(rows, &mut row)?;
        let found = secrets_mut(&mut row).map(|(purpose, value)| (purpose, value.clone())).collect();
        endpoints.push((EndpointKey::from_row_key(&key)?, found));
        bytes += value.len();
        if bytes >= PAGE_BYTES {
            break;
        }
    }
    Ok(SecretsPage { endpoints })
}
