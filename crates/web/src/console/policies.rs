//! Lists, shows, creates and changes policies.

use std::sync::Arc;

use axum::{
    Extension,
    extract::{Query, Request, State},
    http::StatusCode,
    response::{IntoResponse, Redirect, Response},
};
use maud::Markup;
use onceward_core::limits::{Policy, PolicyName, PolicySpec, bounds::SPEC_BYTES_MAX};
use onceward_http::{
    audit,
    call::{Deadline, PathSegments},
    problem::{Code, Problem},
};
use onceward_services::{limits, now_ms, policies, policy_warnings};
use onceward_settings::Permission;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::Instant;

use super::{
    Console, ConsoleQuery, customers, form_merge, nodes,
    pages::{self, ErrorPage, bans::CustomerBans, policy::PolicyPage},
    policy_form::{self, labels::problem_in_form_words, risks::Risks},
    refusals,
    session::ConsoleSession,
};
use crate::page::{
    Form,
    ui::{self, Tone},
};

/// The largest policy form. It has all exempt and denied keys twice, as they were first shown and as they are
/// submitted, and a browser may percent-encode each byte into three.
const FORM_BYTES_MAX: usize = 8 * SPEC_BYTES_MAX;
/// The most assignments that a policy's page shows. The *Customers* page lists all.
const ASSIGNMENTS_SHOWN: usize = 10;

/// Why a form was not saved.
struct NotSaved {
    /// What the form shows above its fields.
    feedback: Markup,
    /// The outcome for the audit log, which can't take it from the status of a page that shows the form again.
    problem: Problem,
}

impl NotSaved {
    fn needs_confirmation(feedback: Markup) -> NotSaved {
        NotSaved { feedback, problem: Problem::new(Code::Conflict, "nothing is saved yet") }
    }
}

impl From<Problem> for NotSaved {
    fn from(problem: Problem) -> NotSaved {
        let problem = problem_in_form_words(problem);
        NotSaved { feedback: ui::error_notice(&problem), problem }
    }
}

pub async fn list(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    Deadline(deadline): Deadline,
    Query(shown): Query<ConsoleQuery>,
) -> Result<Markup, ErrorPage> {
    session.authorize(Permission::Limits)?;
    let mut found = console.services.node.list_policies(deadline).await.map_err(Problem::from)?;
    found.retain(|policy| policy.name.as_str().contains(shown.q.trim()));
    let (checks, may_create) =
        (nodes::query_policy_check_counts(&console).await, session.has_permission(Permission::Policies));
    let content = pages::policies::content(&found, &checks, &shown.q, may_create);
    Ok(session.render_page(pages::POLICIES, nodes::with_missing_nodes(&console, content).await))
}

pub async fn new_policy_page(session: ConsoleSession) -> Result<Markup, ErrorPage> {
    session.authorize_policy_form()?;
    let form = Form(vec![("algorithm".to_owned(), "token_bucket".to_owned())]);
    Ok(session.render_subpage(
        pages::POLICIES,
        "Create policy",
        pages::policy_form::render_new_policy_page(&form, None),
    ))
}

pub async fn create(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    Deadline(deadline): Deadline,
    request: Request,
) -> Result<Response, ErrorPage> {
    session.authorize_policy_form()?;
    let form = Form::read(request, FORM_BYTES_MAX).await?;
    let name = form.first_value("name").trim();
    audit::add_event_detail("policy", name);
    Ok(match store_new(&console, name, &form, deadline).await {
        Ok(status) => redirect_after_saving(name, "", status, "created"),
        Err(NotSaved { feedback, problem }) => {
            let content = pages::policy_form::render_new_policy_page(&form, Some(&feedback));
            (problem.status, session.render_subpage(pages::POLICIES, "Create policy", content)).into_response()
        }
    })
}

/// Creates a policy. One that already has exactly these settings counts as created, so the form can be sent twice.
async fn store_new(console: &Console, name: &str, form: &Form, deadline: Instant) -> Result<StatusCode, NotSaved> {
    let name = PolicyName::parse(name).map_err(|error| Problem::invalid(format!("the name {error}")))?;
    let new = policy_from_form(&name, None, form)?;
    loop {
        let before = console.services.node.policy(name.clone(), deadline).await.map_err(Problem::from)?;
        if before.as_ref().is_some_and(|before| before.spec != new.spec) {
            return Err(Problem::new(Code::Conflict, "a policy with this name exists already").into());
        }
        if let Some(status) = store_if_confirmed(console, before.as_ref(), new.clone(), form, deadline).await? {
            return Ok(status);
        }
    }
}

/// Stores a policy if the form has confirmed all risks. Returns `None` if `before` has been changed meanwhile.
async fn store_if_confirmed(
    console: &Console,
    before: Option<&Policy>,
    after: Policy,
    form: &Form,
    deadline: Instant,
) -> Result<Option<StatusCode>, NotSaved> {
    let risks = Risks::of_write(&console.services, before, &after, deadline).await?;
    if !risks.are_confirmed_by(form.first_value("drops")) {
        let button = if before.is_some() { "Save anyway" } else { "Create anyway" };
        return Err(NotSaved::needs_confirmation(pages::policy_form::render_risks(&risks, button)));
    }
    Ok(policies::replace_policy(&console.services, (before, after), true, deadline).await?.map(|(status, _)| status))
}

fn redirect_after_saving(name: &str, key: &str, status: StatusCode, done: &str) -> Response {
    let done = if status == StatusCode::ACCEPTED { "pending" } else { done };
    // Without a fragment, the browser would keep the form's, and scroll past the confirmation.
    Redirect::to(&format!("{}#main", pages::policy_path(name, &[("key", key), ("done", done)]))).into_response()
}

/// Builds the policy that a form describes, and validates it as the API validates a request body.
fn policy_from_form(name: &PolicyName, stored: Option<&Policy>, form: &Form) -> Result<Policy, Problem> {
    let body = policy_form::apply_form(&stored.map(as_json).unwrap_or_default(), form)?.to_string();
    let spec = policies::parse(name, body.as_bytes(), stored.map(|stored| &stored.spec))?;
    Ok(policies::unstored_policy(name.clone(), spec))
}

fn as_json(policy: &Policy) -> Value {
    serde_json::to_value(policies::policy_body(policy.clone(), &[])).expect("strings and numbers are JSON")
}

/// The search for a key's usage. Unlike the parameter `key` of a link, it is read like a line of the form's keys, so
/// spaces around it don't count.
#[derive(Deserialize)]
pub struct KeySearch {
    find: Option<String>,
}

pub async fn show(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    PathSegments(policy): PathSegments<String>,
    Deadline(deadline): Deadline,
    Query(mut shown): Query<ConsoleQuery>,
    Query(search): Query<KeySearch>,
) -> Result<Markup, ErrorPage> {
    session.authorize(Permission::Limits)?;
    if let Some(typed) = search.find {
        shown.key = policy_form::parse_key_lines(&typed).pop().unwrap_or_default();
    }
    let policy = policies::stored_policy(&console.services, &policy, deadline).await?;
    let form = policy_form::from_policy(&as_json(&policy));
    Ok(render_policy_page(&console, &session, &policy, &form, &shown, None, deadline).await)
}

/// Renders a policy's page. `form_feedback` is the preview of an edit, or the reason why it wasn't saved.
async fn render_policy_page(
    console: &Console,
    session: &ConsoleSession,
    policy: &Policy,
    form: &Form,
    shown: &ConsoleQuery,
    form_feedback: Option<Markup>,
    deadline: Instant,
) -> Markup {
    let meter = async {
        if shown.key.is_empty() {
            None
        } else {
            Some(customers::read_usage_meter(&console.services, policy, &shown.key, deadline).await)
        }
    };
    let assignments = async {
        if policy.spec.plans.is_empty() {
            return None;
        }
        Some(limits::assignments::list_page(&console.services, policy, None, ASSIGNMENTS_SHOWN, deadline).await)
    };
    let (hour, refusals, warnings, meter, assignments) = tokio::join!(
        nodes::query_policy_hour_report(console, policy.name.as_str()),
        session.if_permitted(
            Permission::Support,
            refusals::most_refused_keys(&console.services, session, policy, deadline)
        ),
        policy_warnings::all_warnings(&console.services, policy),
        meter,
        assignments
    );
    let mut hidden_ban = CustomerBans::default();
    if session.sees_bans() && meter.iter().flatten().any(|meter| meter.usage.banned_for_ms.is_none()) {
        match limits::ban_list::ban_of_key(&console.services, policy, &shown.key, deadline).await {
            Ok(ban) => hidden_ban.bans.extend(ban),
            Err(problem) => hidden_ban.incomplete = Some(problem.detail),
        }
    }
    let may_change = session.has_permission(Permission::Policies);
    let may_reset = session.may_reset(policy);
    let (minutes, original) = (&hour.minutes, &policy_form::from_policy(&as_json(policy)));
    let page = PolicyPage {
        policy,
        warnings,
        minutes,
        refusals,
        meter,
        hidden_ban,
        assignments,
        form,
        original,
        shown,
        form_feedback,
        may_change,
        may_reset,
        may_ban: session.may_ban(policy),
        sees_bans: session.sees_bans(),
    };
    session.render_subpage(
        pages::POLICIES,
        policy.name.as_str(),
        nodes::with_missing_nodes(console, page.content()).await,
    )
}

pub async fn submit_edit(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    PathSegments(name): PathSegments<String>,
    Deadline(deadline): Deadline,
    request: Request,
) -> Result<Response, ErrorPage> {
    session.authorize_policy_form()?;
    let form = Form::read(request, FORM_BYTES_MAX).await?;
    edit(&console, &session, &name, &form, false, deadline).await
}

/// Shows the preview of an edit. It has its own route, so that the audit log doesn't list it.
pub async fn preview_edit(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    PathSegments(name): PathSegments<String>,
    Deadline(deadline): Deadline,
    request: Request,
) -> Result<Response, ErrorPage> {
    session.authorize_policy_form()?;
    edit(&console, &session, &name, &Form::read(request, FORM_BYTES_MAX).await?, true, deadline).await
}

async fn edit(
    console: &Console,
    session: &ConsoleSession,
    name: &str,
    form: &Form,
    is_preview: bool,
    deadline: Instant,
) -> Result<Response, ErrorPage> {
    let (policy, merged, outcome) = loop {
        let before = policies::stored_policy(&console.services, name, deadline).await?;
        let wanted = policy_from_form(&before.name, Some(&before), form);
        // A form that asks for what is stored has no conflict, so it can be sent twice.
        let is_stored = wanted.as_ref().is_ok_and(|wanted| wanted.spec == before.spec);
        if !is_stored
            && let Some((merged, changes)) = form_merge::merge(form, &policy_form::from_policy(&as_json(&before)))
        {
            let feedback = pages::policy_form::render_concurrent_edit_warning(&changes);
            break (before, Some(merged), Err(NotSaved::needs_confirmation(feedback)));
        }
        let outcome = match wanted {
            Err(problem) => Err(problem.into()),
            Ok(wanted) if is_preview => Ok(render_preview(console, &before, &wanted.spec).await),
            Ok(wanted) => match store_if_confirmed(console, Some(&before), wanted, form, deadline).await {
                Ok(Some(status)) => return Ok(redirect_after_saving(name, form.first_value("key"), status, "changed")),
                Ok(None) => continue,
                Err(not_saved) => Err(not_saved),
            },
        };
        break (before, None, outcome);
    };
    let (feedback, refused) = match outcome {
        Ok(preview) => (preview, None),
        Err(NotSaved { feedback, problem }) => (feedback, Some(Extension(problem))),
    };
    let (shown, form) = (
        ConsoleQuery { key: form.first_value("key").to_owned(), ..ConsoleQuery::default() },
        merged.as_ref().unwrap_or(form),
    );
    Ok((refused, render_policy_page(console, session, &policy, form, &shown, Some(feedback), deadline).await)
        .into_response())
}

async fn render_preview(console: &Console, before: &Policy, wanted: &PolicySpec) -> Markup {
    // Only plain rates have a preview. The traffic sample doesn't include the keys' plans, their usage before that hour,
    // or their leases.
    if !(before.spec.is_plain_rate() && wanted.is_plain_rate()) {
        return ui::notice(Tone::Info, "Only rates without plans have a preview. Nothing is saved yet.");
    }
    let (hour, now_ms) = (nodes::query_policy_hour_report(console, before.name.as_str()).await, now_ms());
    let [present, wanted] = [&before.spec, wanted].map(|spec| (spec, hour.simulate_policy(spec, now_ms)));
    pages::policy::render_edit_preview(present, wanted)
}
