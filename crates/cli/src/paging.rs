//! The options of lists that come in pages.

use clap::Args;
use serde::Deserialize;

use crate::client::ApiRequest;

#[derive(Args)]
pub struct Paging {
    /// The page size.
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=250))]
    limit: u32,
    /// Continues the list after an earlier page.
    #[arg(long, value_name = "ITERATOR")]
    after: Option<String>,
}

impl Paging {
    pub fn of(self, list: ApiRequest) -> ApiRequest {
        self.after.into_iter().fold(list.query("limit", self.limit), |list, after| list.query("iterator", after))
    }
}

#[derive(Deserialize)]
pub struct Page<T> {
    pub data: Vec<T>,
    pub iterator: Option<String>,
    pub done: bool,
}

/// Adds to a page of a list how to get the next one.
pub fn more(list: String, iterator: Option<String>) -> String {
    match iterator {
        Some(iterator) => format!("{list}\n\nThere may be more: --after {iterator}"),
        None => list,
    }
}
