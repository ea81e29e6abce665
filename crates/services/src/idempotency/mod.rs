//! Reads idempotency keys, and lets an operator free or settle them. This file parses accounts and keys, and has the
//! errors and names of states that the operations share.

pub mod delete;
pub mod messages;
pub mod read;
pub mod response;
pub mod settle;

use onceward_core::idempotency::{Account, Key, NameError, RecordState};
use onceward_http::{
    auth::Caller,
    json::{Field, Validator},
    problem::{Code, Problem},
};

/// Validates the `account` field. If the API token is bound to another account, this fails at once, regardless of other
/// errors.
pub fn parse_account(
    validator: &mut Validator,
    caller: &Caller,
    field: Field<String>,
) -> Result<Option<Account>, Problem> {
    let Some(name) = validator.required(field.accept_integer(), || "account".to_owned(), "a string of 1 to 255 bytes")
    else {
        return Ok(None);
    };
    caller.check_account(&name)?;
    Ok(Account::parse(&name).map_err(|error| validator.reject("account", error.to_string())).ok())
}

pub fn parse_key(validator: &mut Validator, field: Field<String>) -> Option<Key> {
    let name = validator.required(field.accept_integer(), || "key".to_owned(), "a string of 1 to 255 bytes")?;
    match Key::parse(&name) {
        Ok(key) => return Some(key),
        Err(error @ NameError::Length(1..)) => validator.reject_too_large("key", error.to_string()),
        Err(error) => validator.reject("key", error.to_string()),
    }
    None
}

/// Validates an account and a key from the path.
pub fn parse_account_and_key(caller: &Caller, account: String, key: String) -> Result<(Account, Key), Problem> {
    let mut validator = Validator::default();
    let account = parse_account(&mut validator, caller, Field::Given(account))?;
    let key = parse_key(&mut validator, Field::Given(key));
    validator.finish(account.zip(key))
}

pub fn already_completed_problem(detail: &str) -> Problem {
    Problem::new(Code::AlreadyCompleted, detail)
}

fn key_not_found_problem(account: &Account, key: &Key) -> Problem {
    let key = key.to_string();
    Problem::not_found(format!("account {:?} has no key {key:?}", account.as_str()))
}

pub const IN_PROGRESS: &str = "in_progress";
pub const COMPLETED: &str = "completed";
pub const INDETERMINATE: &str = "indeterminate";

pub fn state_name(state: RecordState) -> &'static str {
    match state {
        RecordState::InProgress => IN_PROGRESS,
        RecordState::Completed => COMPLETED,
        RecordState::Indeterminate => INDETERMINATE,
    }
}
