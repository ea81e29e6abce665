//! Describes the action of an audit event in words. For an API call, that is the first line of its reference
//! documentation.

use onceward_core::audit::AuditEvent;
use onceward_http::FrontendState;
use percent_encoding::percent_decode_str;

/// The method, path and description of each audited action that is not in the API reference.
const NON_API_ACTIONS: [(&str, &str, &str); 30] = [
    ("POST", "/console/session", "Signs in to the console."),
    ("POST", "/console/sign-out", "Signs out of the console."),
    ("POST", "/console/policies/new", "Creates a policy."),
    ("POST", "/console/policy/{policy}", "Edits a policy."),
    ("POST", "/console/policy/{policy}/fill", "Resets the usage of a key."),
    ("POST", "/console/bans", "Bans a key under a rate."),
    ("POST", "/console/customer/plan", "Gives a customer a plan or a billing anchor."),
    ("POST", "/console/endpoint/resend", "Sends a message again."),
    ("POST", "/console/endpoint/skip", "Skips a message."),
    ("POST", "/console/keys/done", "Completes an indeterminate idempotency key."),
    ("POST", "/console/keys/free", "Releases an indeterminate idempotency key."),
    ("POST", "/console/inbox/{gate}/{inbox}/{event}", "Resends or skips a received event."),
    ("POST", "/console/webhooks/open", "Opens a customer's portal."),
    ("POST", "/portal/session", "Signs in to the portal."),
    ("POST", "/portal/sign-out", "Signs out of the portal."),
    ("POST", "/portal/new", "Creates an endpoint."),
    ("GET", "/portal/endpoint/{endpoint}", "Shows an endpoint with its secret."),
    ("POST", "/portal/endpoint/{endpoint}/edit", "Edits an endpoint."),
    ("POST", "/portal/endpoint/{endpoint}/enable", "Enables an endpoint."),
    ("POST", "/portal/endpoint/{endpoint}/disable", "Disables an endpoint."),
    ("POST", "/portal/endpoint/{endpoint}/delete", "Deletes an endpoint."),
    ("POST", "/portal/endpoint/{endpoint}/rotate", "Rotates an endpoint's secret."),
    ("POST", "/portal/endpoint/{endpoint}/set-header", "Sets a header of an endpoint."),
    ("POST", "/portal/endpoint/{endpoint}/remove-header", "Removes a header of an endpoint."),
    ("POST", "/portal/endpoint/{endpoint}/example", "Sends a test message."),
    ("POST", "/portal/endpoint/{endpoint}/recover", "Sends failed messages again."),
    ("POST", "/portal/endpoint/{endpoint}/message/{message}/resend", "Sends a message again."),
    ("POST", "/portal/endpoint/{endpoint}/message/{message}/skip", "Skips a message."),
    ("HEAL", "", "Lets a node replace its data directory by itself."),
    ("RESTORE", "", "Restores the cluster."),
];

pub struct ActionDescription<'e> {
    pub summary: &'static str,
    /// The subjects of the call as names and values, like the key `cus_1`. They come from its path and from the event.
    pub names: Vec<(&'e str, String)>,
}

impl ActionDescription<'_> {
    pub fn from_event<'e>(event: &'e AuditEvent, frontend: &FrontendState) -> ActionDescription<'e> {
        let calls =
            frontend.audited_operations().iter().chain(&NON_API_ACTIONS).filter(|(method, ..)| *method == event.method);
        let fitting =
            calls.filter_map(|(_, pattern, summary)| Some((*summary, match_path_parameters(pattern, &event.path)?)));
        // As in the router, a fixed segment wins over a parameter.
        let (summary, mut names) = fitting.min_by_key(|(_, names)| names.len()).unwrap_or_default();
        names.extend(event.about.iter().map(|(name, value)| (name.as_str(), value.clone())));
        ActionDescription { summary, names }
    }
}

/// Returns the values of the pattern's parameters if the path matches it.
fn match_path_parameters<'p>(pattern: &'p str, path: &str) -> Option<Vec<(&'p str, String)>> {
    let (mut segments, mut found) = (path.split('/'), Vec::new());
    for wanted in pattern.split('/') {
        let segment = segments.next()?;
        match wanted.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) {
            Some(name) => found.push((name, percent_decode_str(segment).decode_utf8_lossy().into_owned())),
            None if wanted == segment => {}
            None => return None,
        }
    }
    segments.next().is_none().then_some(found)
}
