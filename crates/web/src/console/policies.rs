//! Lists, shows, creates and changes policies.

use std::sync::Arc;

use axum::{
    Extension,
    extract::{Query, Request, State},
    response::{IntoResponse, Redirect, Response},
};
use maud::Markup;
use onceward_api::{hazards, limits, lost_counts, now_ms, policies, policy_warnings};
use onceward_core::{
    format::Capability,
    limits::{Policy, PolicyName, PolicySpec, bounds::SPEC_BYTES_MAX},
    system::WriteCondition,
};
use onceward_http::{
    audit,
    auth::AccessRequirement::Unbound,
    call::{Deadline, PathSegments},
    problem::{Code, Problem},
};
use onceward_settings::Permission;
use serde_json::Value;
use tokio::time::Instant;

use super::{
    Console, ConsoleQuery,
    customer_list::ASSIGNMENTS_READ,
    customers, form_merge, nodes,
    pages::{self, ErrorPage, policy::PolicyPage},
    policy_form, refusals,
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

pub async fn list(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    Deadline(deadline): Deadline,
    Query(shown): Query<ConsoleQuery>,
) -> Result<Markup, ErrorPage> {
    session.authorize(Permission::Limits)?;
    let mut found = console.api.service.list_policies(deadline).await.map_err(Problem::from)?;
    found.retain(|policy| policy.name.as_str().contains(shown.q.trim()));
    let (checks, may_create) =
        (nodes::query_policy_check_counts(&console).await, session.has_permission(Permission::Policies));
    Ok(session.render_page(pages::POLICIES, pages::policies::content(&found, &checks, &shown.q, may_create)))
}

pub async fn new_policy_page(session: ConsoleSession) -> Result<Markup, ErrorPage> {
    session.authorize(Unbound(Permission::Policies))?;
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
    session.authorize(Unbound(Permission::Policies))?;
    let form = Form::read(request, FORM_BYTES_MAX).await?;
    let name = form.first_value("name").trim();
    audit::add_event_detail("policy", name);
    Ok(match store_new(&console, name, &form, deadline).await {
        Ok(()) => Redirect::to(&pages::policy_path(name, &[("done", "created")])).into_response(),
        Err(problem) => {
            let content = pages::policy_form::render_new_policy_page(&form, Some(&problem));
            (problem.status, session.render_subpage(pages::POLICIES, "Create policy", content)).into_response()
        }
    })
}

async fn store_new(console: &Console, name: &str, form: &Form, deadline: Instant) -> Result<(), Problem> {
    let name = PolicyName::parse(name).map_err(|error| Problem::invalid(format!("the name {error}")))?;
    let spec = spec_from_form(console, &name, None, form)?;
    if console.api.service.policy(name.clone(), deadline).await?.is_some() {
        return Err(Problem::new(Code::Conflict, "a policy with this name exists already"));
    }
    let new = policies::unstored_policy(name, spec);
    let of_keys = hazards::of_keys(&console.api, None, &new, deadline).await?;
    hazards::refuse([hazards::of_policy_at_gates(&console.api, None, &new), of_keys].concat())?;
    let is_absent = condition_if_supported(console, WriteCondition::Absent);
    policies::store_policy(&console.api, new.name, new.spec, is_absent, deadline).await.map(drop)
}

/// Builds the policy that a form describes, and validates it as the API validates a request body.
fn spec_from_form(
    console: &Console,
    name: &PolicyName,
    stored: Option<&Policy>,
    form: &Form,
) -> Result<PolicySpec, Problem> {
    let body = policy_form::apply_form(&stored.map(as_json).unwrap_or_default(), form)?.to_string();
    policies::parse(name, body.as_bytes(), stored.map(|stored| &stored.spec), console.api.service.format())
}

fn as_json(policy: &Policy) -> Value {
    serde_json::to_value(policies::policy_body(policy.clone(), &[])).expect("strings and numbers are JSON")
}

pub async fn show(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    PathSegments(policy): PathSegments<String>,
    Deadline(deadline): Deadline,
    Query(shown): Query<ConsoleQuery>,
) -> Result<Markup, ErrorPage> {
    session.authorize(Permission::Limits)?;
    let policy = policies::stored_policy(&console.api, &policy, deadline).await?;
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
            Some(customers::read_usage_meter(&console.api, policy, &shown.key, deadline).await)
        }
    };
    let assignments = async {
        if policy.spec.plans.is_empty() || !session.has_permission(Permission::Limits) {
            return None;
        }
        Some(limits::assignments::list_page(&console.api, policy, None, ASSIGNMENTS_SHOWN, deadline).await)
    };
    let (hour, refusals, warnings, meter, assignments) = tokio::join!(
        nodes::query_policy_hour_report(console, policy.name.as_str()),
        session.if_permitted(Permission::Support, refusals::most_refused_keys(&console.api, session, policy, deadline)),
        policy_warnings::all_warnings(&console.api, policy),
        meter,
        assignments
    );
    let may_change = session.has_permission(Permission::Policies);
    let may_reset = session.may_reset(policy);
    let (minutes, original) = (&hour.minutes, &policy_form::from_policy(&as_json(policy)));
    let page = PolicyPage {
        policy,
        warnings,
        minutes,
        refusals,
        meter,
        assignments,
        form,
        original,
        shown,
        form_feedback,
        may_change,
        may_reset,
        may_ban: session.may_ban(policy),
    };
    session.render_subpage(pages::POLICIES, policy.name.as_str(), page.content())
}

pub async fn submit_edit(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    PathSegments(name): PathSegments<String>,
    Deadline(deadline): Deadline,
    request: Request,
) -> Result<Response, ErrorPage> {
    session.authorize(Unbound(Permission::Policies))?;
    let form = Form::read(request, FORM_BYTES_MAX).await?;
    let (policy, merged, form_feedback, refused) = loop {
        let before = policies::stored_policy(&console.api, &name, deadline).await?;
        if let Some((merged, changes)) = form_merge::merge(&form, &policy_form::from_policy(&as_json(&before))) {
            audit::add_event_detail("saved", "no");
            break (before, Some(merged), pages::policy::render_concurrent_edit_warning(&changes), None);
        }
        // What an edit takes from keys is no error here, because the page asks for confirmation.
        let wanted = spec_from_form(&console, &before.name, Some(&before), &form).and_then(|spec| {
            let after = policies::unstored_policy(before.name.clone(), spec);
            hazards::refuse(hazards::of_policy_at_gates(&console.api, Some(&before), &after)).map(|()| after.spec)
        });
        let wanted = match wanted {
            Ok(wanted) => wanted,
            // Attach the problem for the audit log, which can't take the outcome from the status, because the form is
            // shown again with 200.
            Err(problem) => break (before, None, ui::error_notice(&problem), Some(Extension(problem))),
        };
        if let Some(form_feedback) = preview_or_confirmation(&console, &before, &wanted, &form, deadline).await? {
            audit::add_event_detail("saved", "no");
            break (before, None, form_feedback, None);
        }
        let unchanged = condition_if_supported(&console, WriteCondition::Revisions(vec![before.revision]));
        match policies::store_policy(&console.api, before.name, wanted, unchanged, deadline).await {
            Err(problem) if problem.code == Code::PreconditionFailed => continue,
            stored => stored?,
        };
        let back = pages::policy_path(&name, &[("key", form.first_value("key")), ("done", "changed")]);
        // Without a fragment, the browser would keep the form's, and scroll past the confirmation.
        return Ok(Redirect::to(&format!("{back}#main")).into_response());
    };
    let key = if session.has_permission(Permission::Limits) { form.first_value("key") } else { "" };
    let (shown, form) =
        (ConsoleQuery { key: key.to_owned(), ..ConsoleQuery::default() }, merged.as_ref().unwrap_or(&form));
    Ok((refused, render_policy_page(&console, &session, &policy, form, &shown, Some(form_feedback), deadline).await)
        .into_response())
}

/// Returns the condition if the cluster's format supports conditional writes, which it doesn't until the upgrade is
/// finished.
fn condition_if_supported(console: &Console, condition: WriteCondition) -> Option<WriteCondition> {
    console.api.service.format().supports(Capability::ConditionalPolicies).then_some(condition)
}

/// Returns what to show instead of saving: the preview that the form asks for, or a confirmation prompt if the edit
/// would lose data.
async fn preview_or_confirmation(
    console: &Console,
    before: &Policy,
    wanted: &PolicySpec,
    form: &Form,
    deadline: Instant,
) -> Result<Option<Markup>, Problem> {
    if form.first_value("try") == "true" {
        // Only plain rates have a preview. The traffic sample doesn't include the keys' plans, their usage before that
        // hour, or their leases.
        if !(before.spec.is_plain_rate() && wanted.is_plain_rate()) {
            return Ok(Some(ui::notice(Tone::Info, "Only rates without plans have a preview. Nothing is saved yet.")));
        }
        let (hour, now_ms) = (nodes::query_policy_hour_report(console, before.name.as_str()).await, now_ms());
        return Ok(Some(pages::policy::render_edit_preview(
            hour.simulate_policy(&before.spec, now_ms),
            hour.simulate_policy(wanted, now_ms),
        )));
    }
    let plans = removed_plans_in_use(console, before, wanted, deadline).await?;
    let counts = lost_counts::describe_counts_lost_by_edit(&before.spec, wanted).map(|(_, counts)| counts);
    let all = Vec::from_iter([plans.as_deref(), counts.as_deref()].into_iter().flatten()).join("; ");
    let is_confirmed = all.is_empty() || all == form.first_value("drops");
    Ok((!is_confirmed).then(|| pages::policy::render_data_loss_warning(plans.as_deref(), counts.as_deref(), &all)))
}

/// Returns the names of the plans that an edit removes, if customers have them or may have them.
async fn removed_plans_in_use(
    console: &Console,
    before: &Policy,
    wanted: &PolicySpec,
    deadline: Instant,
) -> Result<Option<String>, Problem> {
    let mut removed: Vec<&str> =
        before.spec.plans.keys().filter(|plan| !wanted.plans.contains_key(*plan)).map(String::as_str).collect();
    if !removed.is_empty() {
        let found = limits::assignments::list_page(&console.api, before, None, ASSIGNMENTS_READ, deadline).await?;
        removed.retain(|plan| !found.done || found.data.iter().any(|it| it.plan.as_deref() == Some(plan)));
    }
    Ok((!removed.is_empty()).then(|| removed.join(", ")))
}
