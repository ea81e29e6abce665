//! Caches the decoded endpoints of applications, so that they aren't decoded again for each message.

use std::{collections::BTreeMap, ops::Deref, sync::Arc};

use crate::{
    codec::keys::{self, Kind},
    id::{AppId, EndpointId},
    rows::{ReadRows, RowsError, Table, corruption_error, decode},
    webhooks::{
        endpoints::{filter::Filter, json_paths::PathTree},
        rows::EndpointRow,
    },
};

/// The number of cached endpoints at which the cache is cleared. Each may list a hundred event types, so this is tens
/// of megabytes in the worst case.
const CACHED_ENDPOINTS_MAX: usize = 4_096;
/// The number of rows that one scan reads.
const CHUNK_ROWS: usize = 128;

/// A cache of each application's decoded endpoints. Call [`EndpointCache::invalidate`] after changing an endpoint's
/// row.
#[derive(Debug, Default)]
pub(crate) struct EndpointCache {
    by_app: BTreeMap<AppId, Arc<AppEndpoints>>,
    /// The size of the cache: the number of cached endpoints, plus one for each application.
    endpoints: usize,
}

/// The cached endpoints of one application, sorted by id.
#[derive(Debug, Default)]
pub(crate) struct AppEndpoints {
    all: Vec<CachedEndpoint>,
    /// The payload members that the filters of these endpoints read.
    pub paths: PathTree,
}

impl Deref for AppEndpoints {
    type Target = [CachedEndpoint];

    fn deref(&self) -> &[CachedEndpoint] {
        &self.all
    }
}

#[derive(Debug)]
pub(crate) struct CachedEndpoint {
    pub id: EndpointId,
    pub row: EndpointRow,
    pub filter: Option<Filter>,
}

impl EndpointCache {
    pub(crate) fn get_or_load(&mut self, rows: &dyn ReadRows, app: AppId) -> Result<Arc<AppEndpoints>, RowsError> {
        if let Some(known) = self.by_app.get(&app) {
            return Ok(known.clone());
        }
        let loaded = Arc::new(load(rows, app)?);
        if self.endpoints >= CACHED_ENDPOINTS_MAX {
            *self = EndpointCache::default();
        }
        self.endpoints += 1 + loaded.len();
        self.by_app.insert(app, loaded.clone());
        Ok(loaded)
    }

    pub(crate) fn invalidate(&mut self, app: AppId) {
        if let Some(forgotten) = self.by_app.remove(&app) {
            self.endpoints -= 1 + forgotten.len();
        }
    }
}

fn load(rows: &dyn ReadRows, app: AppId) -> Result<AppEndpoints, RowsError> {
    let prefix = keys::app_rows_prefix(Kind::Endpoint, app);
    let mut found = AppEndpoints::default();
    let mut after = None;
    loop {
        let chunk = rows.scan(Table::State, &prefix, after.as_deref(), CHUNK_ROWS)?;
        let is_end = chunk.len() < CHUNK_ROWS;
        for (key, value) in chunk {
            let id = keys::parse_ids(&key)
                .nth(1)
                .ok_or_else(|| corruption_error(Table::State, &key, "not an endpoint's key"))?;
            let row: EndpointRow = decode(&key, &value)?;
            let filter = row.spec.options.parsed_filter();
            filter.iter().for_each(|filter| filter.add_paths(&mut found.paths));
            found.all.push(CachedEndpoint { id: EndpointId(id), row, filter });
            after = Some(key);
        }
        if is_end {
            return Ok(found);
        }
    }
}
