//! The HTTP handlers for idempotency keys, one file per operation. They validate requests and write responses, but make
//! no decisions about keys.
//!
//! An API token that is bound to one account gets `forbidden` for every other account, before anything else is
//! validated. So it cannot even find out whether a key exists.

pub mod abandon;
pub(crate) mod batch;
pub mod begin;
pub mod complete;
pub(crate) mod delete;
pub mod extend;
pub(crate) mod list;
pub(crate) mod read;
pub(crate) mod settle;

use onceward_core::idempotency::{
    Account, Key, Lease,
    bounds::{ATTEMPT_ID_BYTES_MAX, LEASE_MS_MAX, LEASE_MS_MIN, TOKEN_MAX},
};
use onceward_http::{
    auth::Caller,
    json::{Field, Validator},
    problem::{Code, Problem},
};
use onceward_services::{idempotency, instant::Instant};
use serde::Serialize;
use utoipa::ToSchema;

fn parse_fencing_token(validator: &mut Validator, field: Field<u64>) -> Option<u64> {
    const _: () = assert!(TOKEN_MAX == 9_007_199_254_740_991);
    validator.number(field, || "token".to_owned(), 1..=TOKEN_MAX, "the whole number that begin returned, below 2^53")
}

/// The account, key and fencing token with which an attempt proves that it owns the key.
struct OwnershipProof {
    account: Account,
    key: Key,
    token: u64,
}

fn parse_ownership_proof(
    validator: &mut Validator,
    caller: &Caller,
    account: Field<String>,
    key: Field<String>,
    token: Field<u64>,
) -> Result<Option<OwnershipProof>, Problem> {
    let account = idempotency::parse_account(validator, caller, account)?;
    let key = idempotency::parse_key(validator, key);
    let token = self::parse_fencing_token(validator, token);
    Ok(account.zip(key).zip(token).map(|((account, key), token)| OwnershipProof { account, key, token }))
}

fn parse_attempt_id(validator: &mut Validator, field: Field<String>) -> Option<String> {
    const _: () = assert!(ATTEMPT_ID_BYTES_MAX == 64);
    validator.text(field, || "attempt_id".to_owned(), ATTEMPT_ID_BYTES_MAX, "a string of 1 to 64 bytes")
}

fn parse_lease_ms(validator: &mut Validator, field: Field<u64>) -> Option<u64> {
    const _: () = assert!(LEASE_MS_MIN == 100 && LEASE_MS_MAX == 3_600_000);
    let allowed = "a whole number from 100 to 3600000";
    validator.number(field, || "lease_ms".to_owned(), LEASE_MS_MIN..=LEASE_MS_MAX, allowed)
}

fn fenced_problem() -> Problem {
    Problem::new(
        Code::Fenced,
        "the token is not the newest of this key, or the key doesn't exist: another attempt took over, or the key was \
         freed",
    )
}

/// How long an attempt owns its key.
#[derive(Serialize, ToSchema)]
#[schema(as = Lease)]
pub struct LeaseBody {
    #[schema(value_type = String, format = "date-time")]
    lease_expires_at: Instant,
    /// Milliseconds until the lease ends, rounded down. They count from when the node received the call. So start your
    /// timer when you send the request, not when the response arrives. After a `begin` that waited, the lease may end
    /// at once: extend it first.
    lease_remaining_ms: u64,
}

impl From<Lease> for LeaseBody {
    fn from(lease: Lease) -> LeaseBody {
        LeaseBody {
            lease_expires_at: Instant::from_wall_ms(lease.expires_wall_ms),
            lease_remaining_ms: lease.remaining_us / 1_000,
        }
    }
}
