//! Paginated lists. A command either reads all pages, or shows one and says how to get the next.

use std::collections::BTreeMap;

use clap::Args;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::{
    client::{ApiRequest, ApiResponse, Client},
    endpoint_options::raw_json,
    error::CliError,
};

/// The largest page size that the webhooks API allows.
const PAGE_MAX: u32 = 250;

#[derive(Args)]
pub struct PagingArgs {
    /// The page size.
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=250))]
    limit: u32,
    /// Continues the list after an earlier page.
    #[arg(long, value_name = "ITERATOR")]
    after: Option<String>,
}

impl PagingArgs {
    pub fn apply_to(self, list: ApiRequest) -> ApiRequest {
        self.after.into_iter().fold(list.query("limit", self.limit), |list, after| list.query("iterator", after))
    }
}

#[derive(Deserialize)]
pub struct ListPage<T> {
    pub data: Vec<T>,
    pub iterator: Option<String>,
    pub done: bool,
}

/// Reads all pages of a list in the webhooks API. Returns the last response, with the items of all pages in it.
pub async fn fetch_all_pages(client: &Client, path: &[&str]) -> Result<ApiResponse, CliError> {
    fetch_all_pages_with(client, || ApiRequest::get(path)).await
}

/// Like [`fetch_all_pages`], for a list whose request has query parameters.
pub async fn fetch_all_pages_with(client: &Client, list: impl Fn() -> ApiRequest) -> Result<ApiResponse, CliError> {
    let first = || list().query("limit", PAGE_MAX);
    let (mut all, mut request) = (Vec::new(), first());
    loop {
        let response = client.send(&request).await?.error_for_status()?;
        let ListPage::<Box<RawValue>> { data, iterator, done } = response.parse()?;
        all.extend(data);
        let Some(iterator) = iterator.filter(|_| !done) else {
            let mut page: BTreeMap<String, Box<RawValue>> = response.parse()?;
            page.insert("data".to_owned(), raw_json(all));
            return Ok(ApiResponse { text: raw_json(page).to_string(), ..response });
        };
        request = first().query("iterator", iterator);
    }
}

/// Appends a hint on how to get the next page, if there may be one.
pub fn with_next_page_hint(list: String, iterator: Option<String>) -> String {
    match iterator {
        Some(iterator) => format!("{list}\n\nThere may be more: --after {iterator}"),
        None => list,
    }
}
