//! What a history says about each endpoint: since when it exists, and whether it may ever have been deleted.

use std::collections::BTreeMap;

use crate::history::{ClientCall, History, Operation, Reply};

/// An application and one of its endpoints.
pub(crate) type EndpointName<'a> = (&'a str, &'a str);

#[derive(Debug, Clone, Copy)]
pub(crate) struct EndpointHistory {
    /// When the first call that may have created the endpoint began.
    pub first_us: u64,
    /// The time by which the endpoint certainly existed.
    pub created_us: u64,
    pub may_be_deleted: bool,
    /// Only calls disable an endpoint here: no run lasts as many days as an endpoint may fail, and no receiver answers
    /// 410.
    pub may_be_disabled: bool,
    /// The latest time at which a call may have disabled the endpoint.
    disabled_until_us: u64,
    /// When the latest recovery job was requested. Such a job redelivers the messages that the endpoint has missed.
    recovered_us: Option<u64>,
}

pub(crate) fn endpoints(history: &History) -> BTreeMap<EndpointName<'_>, EndpointHistory> {
    let mut endpoints: BTreeMap<EndpointName<'_>, EndpointHistory> = BTreeMap::new();
    for operation in history.operations.iter().filter(|operation| operation.may_have_applied()) {
        let name = match &operation.call {
            ClientCall::PutEndpoint { app, endpoint, .. }
            | ClientCall::DeleteEndpoint { app, endpoint }
            | ClientCall::Recover { app, endpoint } => (app.as_str(), endpoint.as_str()),
            _ => continue,
        };
        let new = EndpointHistory {
            first_us: u64::MAX,
            created_us: u64::MAX,
            may_be_deleted: false,
            may_be_disabled: false,
            disabled_until_us: 0,
            recovered_us: None,
        };
        endpoints.entry(name).or_insert(new).record(operation);
    }
    endpoints
}

impl EndpointHistory {
    fn record(&mut self, operation: &Operation) {
        match (&operation.call, operation.reply()) {
            (ClientCall::PutEndpoint { disabled, .. }, None | Some(Reply::Endpoint { .. })) => {
                self.may_be_disabled |= disabled;
                if *disabled {
                    self.disabled_until_us = self.disabled_until_us.max(operation.effective_until_us());
                }
                self.first_us = self.first_us.min(operation.invoked_us);
                self.created_us = self.created_us.min(operation.effective_until_us());
            }
            (ClientCall::DeleteEndpoint { .. }, None | Some(Reply::Deleted)) => self.may_be_deleted = true,
            (ClientCall::Recover { .. }, Some(Reply::Recovering)) => {
                self.recovered_us = self.recovered_us.max(Some(operation.invoked_us));
            }
            _ => {}
        }
    }

    /// Returns whether a recovery job must have sent a message accepted at `accepted_us`, even if the endpoint was
    /// disabled then.
    pub(crate) fn has_recovered(&self, accepted_us: Option<u64>) -> bool {
        let recovered = self.recovered_us.filter(|recovered_us| self.disabled_until_us < *recovered_us);
        recovered.zip(accepted_us).is_some_and(|(recovered_us, accepted_us)| accepted_us < recovered_us)
    }
}
