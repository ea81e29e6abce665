//! Parses the pagination parameters for the lists of assignments, periods and bans.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use onceward_core::limits::bounds::{ASSIGNMENTS_MAX, BANS_MAX, PERIODS_MAX};
use onceward_http::json::{Validator, truncate_for_error};

const PAGE_DEFAULT: usize = 100;
const PAGE_MAX: usize = 1_000;
const _: () = assert!(PAGE_MAX == ASSIGNMENTS_MAX && PAGE_MAX == PERIODS_MAX && PAGE_MAX == BANS_MAX);

pub struct PaginationParams<T> {
    pub limit: usize,
    pub after: Option<T>,
}

impl<T> PaginationParams<T> {
    /// Parses `limit` and `iterator`. `decode_cursor` decodes the bytes of an iterator. `own` names, for error
    /// messages, the parameters that the caller has already removed.
    pub fn parse(
        validator: &mut Validator,
        parameters: Vec<(String, String)>,
        decode_cursor: impl Fn(Vec<u8>) -> Option<T>,
        own: Option<&str>,
    ) -> PaginationParams<T> {
        let (mut limit, mut after) = (None, None);
        for (name, value) in parameters {
            let fault = match name.as_str() {
                "limit" if limit.is_none() => {
                    limit = value.parse().ok().filter(|limit| (1..=PAGE_MAX).contains(limit));
                    limit.is_none().then(|| format!("must be a whole number from 1 to {PAGE_MAX}"))
                }
                "iterator" if after.is_none() => {
                    after = URL_SAFE_NO_PAD.decode(value).ok().and_then(&decode_cursor);
                    after.is_none().then(|| "must be the iterator of an earlier page of this list".to_owned())
                }
                _ => {
                    let own = own.map(|name| format!("{name}, ")).unwrap_or_default();
                    Some(format!("is unknown or repeated; expected one of: {own}limit, iterator"))
                }
            };
            fault.into_iter().for_each(|fault| validator.reject(truncate_for_error(&name), fault));
        }
        PaginationParams { limit: limit.unwrap_or(PAGE_DEFAULT), after }
    }
}
