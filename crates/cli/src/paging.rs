//! The options of lists that come in pages.

use clap::Args;

use crate::client::Question;

#[derive(Args)]
pub struct Paging {
    /// The length of a page.
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=250))]
    limit: u32,
    /// Continues the list after an earlier page.
    #[arg(long, value_name = "ITERATOR")]
    after: Option<String>,
}

impl Paging {
    pub fn of(self, list: Question) -> Question {
        self.after.into_iter().fold(list.query("limit", self.limit), |list, after| list.query("iterator", after))
    }
}
