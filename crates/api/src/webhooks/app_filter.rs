//! Filters the list of applications by their endpoints. The node reads the endpoints of each application on a page, so
//! the shards need no index for it.

use futures::{StreamExt, TryStreamExt, stream};
use onceward_core::webhooks::{
    AppId, AppRef, EndpointSpec, PageRequest, WebhookAnswer, WebhookQuery, bounds::PAGE_DEFAULT,
};
use onceward_http::problem::Problem;
use onceward_services::{Services, webhooks::page::QueryParameters};
use tokio::time::Instant;
use url::Url;

/// The number of applications whose endpoints are read concurrently.
const CONCURRENT_READS: usize = 8;
/// The host of Svix Play, Svix's service for testing webhooks.
const PLAY_HOST: &str = "play.svix.com";

/// The `exclude_apps_with_…` filters of the list of applications.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct AppExclusions {
    without_endpoints: bool,
    only_disabled: bool,
    only_play: bool,
}

impl AppExclusions {
    pub fn from_query(parameters: &mut QueryParameters) -> AppExclusions {
        AppExclusions {
            without_endpoints: parameters.parse_bool("exclude_apps_with_no_endpoints", false),
            only_disabled: parameters.parse_bool("exclude_apps_with_disabled_endpoints", false),
            only_play: parameters.parse_bool("exclude_apps_with_svix_play_endpoints", false),
        }
    }

    /// Returns, for each application, whether the filters exclude it.
    pub async fn excludes_each(
        self,
        services: &Services,
        ids: Vec<AppId>,
        deadline: Instant,
    ) -> Result<Vec<bool>, Problem> {
        if self == AppExclusions::default() {
            return Ok(vec![false; ids.len()]);
        }
        stream::iter(ids).map(|id| self.excludes(services, id, deadline)).buffered(CONCURRENT_READS).try_collect().await
    }

    async fn excludes(mut self, services: &Services, id: AppId, deadline: Instant) -> Result<bool, Problem> {
        let mut page = PageRequest { cursor: None, backwards: false, descending: false, limit: PAGE_DEFAULT };
        loop {
            let query = WebhookQuery::Endpoints { app: AppRef::Id(id), page };
            // The application may have been deleted since it was listed.
            let WebhookAnswer::Endpoints(found) = services.node.webhook_query(query, deadline).await? else {
                return Ok(true);
            };
            if found.items.is_empty() && page.cursor.is_none() {
                return Ok(self.without_endpoints);
            }
            self.only_disabled &= found.items.iter().all(|endpoint| endpoint.spec.disabled);
            self.only_play &= found.items.iter().all(|endpoint| is_svix_play(&endpoint.spec));
            let is_excluded = self.only_disabled || self.only_play;
            if found.done || !is_excluded {
                return Ok(is_excluded);
            }
            page.cursor = found.cursor;
        }
    }
}

fn is_svix_play(endpoint: &EndpointSpec) -> bool {
    Url::parse(&endpoint.url).is_ok_and(|url| url.host_str() == Some(PLAY_HOST))
}
