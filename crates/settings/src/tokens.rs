//! `[auth]`: the API tokens, each with its secret, permissions, account and expiry.

use std::path::PathBuf;

use jiff::{
    Timestamp,
    civil::DateTime,
    fmt::temporal::{Pieces, PiecesOffset},
    tz::Offset,
};
use sha2::{Digest as _, Sha256};
use toml::Value;

use crate::schema::{
    InvalidSetting, List, Notation, Secret, Setting, SettingDeclaration, choice, describe_value, section,
};

section! {
    AuthSettings {
        /// Without tokens everything is allowed, but only on loopback.
        tokens: Vec<TokenSettings> = Vec::new();
    }
}

section! {
    TokenSettings {
        /// Appears in logs; the secret never does.
        name: String = String::new();
        secret: Option<Secret> = None;
        secret_file: Option<PathBuf> = None;
        /// Instead of the secret: whoever reads the hash can't use it.
        secret_sha256: Option<SecretHash> = None;
        rights: Option<List<Permission>> = None;
        /// Instead of `rights`.
        role: Option<Role> = None;
        /// Binds the token to this account: its rights are for that account only.
        account: Option<String> = None;
        /// The token is wrong from then on.
        expires_at: Option<TokenExpiry> = None;
    }
}

choice! {
    /// What a token may do.
    Permission {
        /// Checking limits, refunding, reading policies.
        Limits = "limits",
        /// Idempotency keys: all calls of an attempt, and reading records.
        Keys = "keys",
        /// Publishing messages, reading them and their attempts.
        Publish = "publish",
        /// Applications, endpoints, their secrets, event types.
        Webhooks = "webhooks",
        /// Writing policies, resetting buckets, deleting and settling records.
        Policies = "policies",
        /// Writing gates.
        Gates = "gates",
        /// Nodes, hashes of their state, operational endpoints.
        Cluster = "cluster",
        /// `/metrics`.
        Metrics = "metrics",
        /// Taking backups, which reads everything, secrets included.
        Backups = "backups",
        /// Comparing configuration files with the cluster, which shows its settings without their secrets.
        Diff = "diff",
        /// Helping customers: seeing their refusals and deliveries, resetting rates, lifting bans, resending.
        Support = "support",
    }
}

choice! {
    /// A name for several rights.
    Role {
        /// All.
        Admin = "admin",
        /// `limits`, `keys` and `publish`.
        Service = "service",
        /// Only `metrics`.
        Metrics = "metrics",
    }
}

impl Permission {
    /// The permissions that a token bound to one account can't have, because they affect all accounts.
    pub const NEVER_BOUND: [Permission; 6] = [
        Permission::Policies,
        Permission::Gates,
        Permission::Cluster,
        Permission::Backups,
        Permission::Diff,
        Permission::Support,
    ];
}

impl Role {
    pub const fn rights(self) -> &'static [Permission] {
        match self {
            Role::Admin => Permission::ALL,
            Role::Service => &[Permission::Limits, Permission::Keys, Permission::Publish],
            Role::Metrics => &[Permission::Metrics],
        }
    }
}

impl TokenSettings {
    /// Returns the token's permissions, whether they are listed or come from its role.
    pub fn rights(&self) -> &[Permission] {
        match (&self.rights, self.role) {
            (Some(List(rights)), _) => rights,
            (None, Some(role)) => role.rights(),
            (None, None) => &[],
        }
    }

    /// The hash of the token's secret. `None` if neither the hash nor the secret is set.
    pub fn hash(&self) -> Option<SecretHash> {
        self.secret_sha256
            .or_else(|| self.secret.as_ref().map(|secret| SecretHash::from_secret(secret.reveal().as_bytes())))
    }
}

/// The SHA-256 of a token's secret. It is never printed, because a secret that a person chose can be guessed from it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SecretHash(pub [u8; 32]);

impl SecretHash {
    pub fn from_secret(secret: &[u8]) -> SecretHash {
        SecretHash(Sha256::digest(secret).into())
    }

    fn parse(hex: &str) -> Option<SecretHash> {
        let mut hash = [0; 32];
        if hex.len() != 2 * hash.len() || !hex.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return None;
        }
        for (at, byte) in hash.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&hex[2 * at..2 * at + 2], 16).ok()?;
        }
        Some(SecretHash(hash))
    }
}

impl std::fmt::Debug for SecretHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(hidden)")
    }
}

impl Setting for SecretHash {
    fn read(value: Value, path: &str, errors: &mut Vec<InvalidSetting>) -> Option<Self> {
        let read = value.as_str().and_then(SecretHash::parse);
        if read.is_none() {
            // The value may be the secret itself, so the error doesn't quote it.
            errors.push(InvalidSetting(format!(
                "{path} must be 64 hex digits: the SHA-256 of the secret, without a line end"
            )));
        }
        read
    }

    fn show(&self) -> Option<Value> {
        Some(Value::String("(hidden)".to_owned()))
    }

    fn declare(path: &str, declared: &mut Vec<SettingDeclaration>) {
        declared.push(SettingDeclaration { name: path.to_owned(), notation: Notation::Text });
    }
}

/// The wall-clock time at which an API token expires. It isn't a [`Timestamp`], because that type can't represent all
/// of `9999-12-31`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenExpiry {
    local: DateTime,
    offset: Offset,
}

impl TokenExpiry {
    /// Parses an RFC 3339 time, with any separator after the date and a fraction of any length.
    pub fn parse(text: &str) -> Option<TokenExpiry> {
        let (date, time) = (text.get(..10)?, text.get(11..)?);
        let (time, offset) = time.split_at(time.find(['Z', 'z', '+', '-'])?);
        let text = format!("{date}T{time:.18}{offset}");
        let pieces = Pieces::parse(&text).ok().filter(|pieces| pieces.time_zone_annotation().is_none())?;
        Some(TokenExpiry { local: pieces.date().to_datetime(pieces.time()?), offset: pieces.to_numeric_offset()? })
    }

    pub fn has_passed(self) -> bool {
        self.local <= self.offset.to_datetime(Timestamp::now())
    }
}

impl Setting for TokenExpiry {
    fn read(value: Value, path: &str, errors: &mut Vec<InvalidSetting>) -> Option<Self> {
        let text = match &value {
            Value::String(text) => text.clone(),
            // TOML's native date-times have the same syntax.
            Value::Datetime(instant) => instant.to_string(),
            _ => String::new(),
        };
        let read = TokenExpiry::parse(&text);
        if read.is_none() {
            errors.push(InvalidSetting(format!(
                "{path} must be an instant like 2027-01-31T00:00:00Z, not {}",
                describe_value(&value)
            )));
        }
        read
    }

    fn show(&self) -> Option<Value> {
        let pieces = Pieces::from(self.local);
        let pieces = if self.offset.is_zero() {
            pieces.with_offset(PiecesOffset::Zulu)
        } else {
            pieces.with_offset(self.offset)
        };
        Some(Value::String(pieces.to_string()))
    }

    fn declare(path: &str, declared: &mut Vec<SettingDeclaration>) {
        declared.push(SettingDeclaration { name: path.to_owned(), notation: Notation::Text });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_expiry_accepts_any_rfc_3339_time() {
        for (text, shown, has_passed) in [
            ("2020-01-31T00:00:00Z", "2020-01-31T00:00:00Z", true),
            ("9999-12-31T23:59:59Z", "9999-12-31T23:59:59Z", false),
            ("2020-01-31 10:00:00.50-05:30", "2020-01-31T10:00:00.5-05:30", true),
            ("2999-01-31_10:00:00.123456789123z", "2999-01-31T10:00:00.123456789Z", false),
        ] {
            let expiry = TokenExpiry::parse(text).unwrap();
            assert_eq!((expiry.show(), expiry.has_passed()), (Some(Value::from(shown)), has_passed), "{text}");
        }
        for text in ["2027-01-31", "2027-01-31T00:00:00", "2027-02-30T00:00:00Z", "2027-01-31T00:00:00Z[UTC]"] {
            assert_eq!(TokenExpiry::parse(text), None, "{text}");
        }
        let in_an_hour = Offset::UTC.to_datetime(Timestamp::now() + std::time::Duration::from_secs(3_600));
        let has_passed = |offset| TokenExpiry::parse(&format!("{in_an_hour}{offset}")).unwrap().has_passed();
        assert_eq!([has_passed("+02:00"), has_passed("Z")], [true, false]);
    }
}
