//! `POST /v1/configuration/diff`: validates a whole configuration, and lists the changes that would apply it.

use std::sync::Arc;

use axum::{
    Json,
    extract::{FromRequest, FromRequestParts, Request, State},
};
use onceward_gates::Gateway;
use onceward_http::{
    auth::{AccessRequirement, Caller},
    call::JsonBody,
    json::{BoundedMap, DUPLICATE, Field, FromJson, RawObject, Validator, object, read_object},
    openapi::NoQuorumResponse,
    problem::{Code, Problem},
};
use onceward_services::{Services, webhooks::request::PerOperationTimeout};
use onceward_settings::Permission;
use serde::de::{IgnoredAny, MapAccess, SeqAccess, Visitor};
use tokio::{sync::Mutex, time::Instant};
use utoipa::ToSchema;

use crate::{
    domains, endpoints, event_types, gates,
    owners::EntryOwners,
    policies,
    report::{DiffOut, DiffReport, Section, SectionEntries},
};

/// An upper bound on the number of entries in any section of a configuration.
const ENTRIES_MAX: usize = 1_000;

/// Lets a node run only one comparison at a time, because each loads the cluster's whole configuration into memory.
static COMPARISON_LOCK: Mutex<()> = Mutex::const_new(());

#[derive(Clone)]
pub struct DiffHandlerState {
    pub services: Services,
    pub gateway: Arc<Gateway>,
}

#[derive(ToSchema)]
#[schema(as = ConfigurationDiffRequest)]
pub struct DiffBody {
    /// The bodies of their `PUT`, by name. A section that is omitted is not compared.
    #[schema(value_type = Object, required = false)]
    policies: Field<SectionEntriesIn<RawObject>>,
    #[schema(value_type = Object, required = false)]
    gates: Field<SectionEntriesIn<RawObject>>,
    #[schema(value_type = Object, required = false)]
    event_types: Field<SectionEntriesIn<RawObject>>,
    /// The text of each domain.
    #[schema(value_type = BTreeMap<String, String>, required = false)]
    envoy_domains: Field<SectionEntriesIn<String>>,
    /// The bodies of their `POST`, by uid.
    #[schema(value_type = Object, required = false)]
    operational_endpoints: Field<SectionEntriesIn<RawObject>>,
    /// Whether the changes delete what a section doesn't list. Default: false.
    #[schema(value_type = bool, required = false)]
    prune: Field<bool>,
    /// Whether changes with hazards are allowed. Default: false.
    #[schema(value_type = bool, required = false)]
    force: Field<bool>,
    /// The entries in the files of each owner, like `{"billing": {"policies": ["tokens"]}}`. The empty name stands for
    /// files without an owner, which is the default for all.
    #[schema(value_type = Object, required = false)]
    owners: Field<RawObject>,
}

/// The entries of one section, as a JSON object keyed by name. `[]` is not accepted as an empty section, because an
/// empty section prunes every entry.
struct SectionEntriesIn<T>(BoundedMap<T, ENTRIES_MAX>);

impl<'de, T: FromJson<'de>> FromJson<'de> for SectionEntriesIn<T> {
    const WHAT: &'static str = "an object with an entry for each name";

    fn from_list<A: SeqAccess<'de>>(list: A) -> Result<Option<Self>, A::Error> {
        IgnoredAny.visit_seq(list).map(|_| None)
    }

    fn from_object<A: MapAccess<'de>>(object: A) -> Result<Option<Self>, A::Error> {
        Ok(BoundedMap::from_object(object)?.map(SectionEntriesIn))
    }
}

object!(DiffBody { policies, gates, event_types, envoy_domains, operational_endpoints, prune, force, owners });

/// Checks a configuration, and lists the changes that would apply it. It changes nothing.
///
/// The API token needs the permission to change each section in the body. With `read_only=true`, the permission `diff`
/// is enough, and so is `limits` for policies and Envoy's domains.
#[utoipa::path(
    post, path = "/v1/configuration/diff", tag = "configuration", request_body = DiffBody,
    params(("read_only" = Option<bool>, Query, description = "true: the caller will make none of the changes")),
    responses(
        (status = 200, description = "the changes, in the order in which they can be made", body = DiffOut),
        (status = 400, description = "invalid_request; each error has a field like policies[\"api\"].rate"),
        (status = 403, description = "forbidden: the token lacks the permission for a section"),
        (status = 413, description = "too_large: the body has more than 8 MiB"),
        NoQuorumResponse,
    )
)]
pub async fn diff_configuration(
    State(DiffHandlerState { services, gateway }): State<DiffHandlerState>,
    caller: Caller,
    request: Request,
) -> Result<Json<DiffOut>, Problem> {
    let only_reads = request.uri().query().is_some_and(|query| query.split('&').any(|it| it == "read_only=true"));
    let has = |permission| caller.check_access(AccessRequirement::Unbound(permission));
    let may_compare = |section: Section| match section.permission() {
        _ if only_reads && has(Permission::Diff).is_ok() => Ok(()),
        Permission::Policies if only_reads && has(Permission::Limits).is_ok() => Ok(()),
        permission => has(permission),
    };
    // Check permissions before reading the body, so that a tenant's API token can't make the node read a large one.
    if Section::ALL.into_iter().all(|section| may_compare(section).is_err()) {
        return Err(Problem::new(Code::Forbidden, "this token may change no section of a configuration"));
    }
    let (mut head, body) = request.into_parts();
    let PerOperationTimeout(timeout) = PerOperationTimeout::from_request_parts(&mut head, &services).await?;
    let JsonBody(body) = JsonBody::from_request(Request::from_parts(head, body), &()).await?;
    let _comparing = COMPARISON_LOCK.lock().await;

    let mut reader = SectionReader { validator: Validator::default(), sections: Vec::new() };
    let body: DiffBody = read_object(&body, &mut reader.validator)?;
    let forces = reader.validator.optional(body.force, || "force".to_owned(), "true or false").unwrap_or_default();
    let prunes = reader.validator.optional(body.prune, || "prune".to_owned(), "true or false").unwrap_or_default();
    let listed_policies = reader.parse_section(Section::Policies, body.policies);
    let listed_gates = reader.parse_section(Section::Gates, body.gates);
    let listed_types = reader.parse_section(Section::EventTypes, body.event_types);
    let listed_domains = reader.parse_section(Section::EnvoyDomains, body.envoy_domains);
    let listed_endpoints = reader.parse_section(Section::OperationalEndpoints, body.operational_endpoints);
    reader.sections.iter().copied().try_for_each(may_compare)?;

    let deadline = || Instant::now() + timeout;
    let owners = reader.validator.optional(body.owners, || "owners".to_owned(), "an object");
    let owners = EntryOwners::load(&services, owners, &reader.sections, deadline()).await?;
    let mut report = DiffReport::new(reader.validator, prunes, forces, owners);
    let (mut compared_policies, mut planned_endpoints) = (None, None);
    if listed_policies.is_some() || listed_gates.is_some() {
        let (stored, stored_gates) =
            (services.node.list_policies(deadline()).await?, services.node.list_gates(deadline()).await?);
        let policies = policies::compare(&mut report, &services, stored, listed_policies, deadline).await?;
        gates::compare(&mut report, (&services, &gateway), &stored_gates, listed_gates, &policies, deadline).await?;
        compared_policies = Some(policies);
    }
    if let Some(listed) = listed_types {
        event_types::compare(&mut report, &services, listed, deadline).await?;
    }
    if let Some(listed) = listed_domains {
        domains::compare(&mut report, &services, listed)?;
    }
    if let Some(listed) = listed_endpoints {
        planned_endpoints = Some(endpoints::compare(&mut report, &services, listed, deadline).await?);
    }
    if let Some(policies) = compared_policies {
        policies::warn_of_unsubscribed_events(&mut report, &services, &policies, planned_endpoints.as_deref()).await;
    }
    report.finish().map(Json)
}

struct SectionReader {
    validator: Validator,
    /// The sections that are present in the request body.
    sections: Vec<Section>,
}

impl SectionReader {
    fn parse_section<T: for<'de> FromJson<'de>>(
        &mut self,
        section: Section,
        field: Field<SectionEntriesIn<T>>,
    ) -> Option<SectionEntries<T>> {
        let validator = &mut self.validator;
        let given = validator.optional(field, || section.name().to_owned(), SectionEntriesIn::<T>::WHAT)?;
        self.sections.push(section);
        let Some(given) = given.0.into_vec_if_within_limit() else {
            validator.reject(section.name(), format!("must have at most {} entries", section.entries_max()));
            return None;
        };
        let mut listed = SectionEntries::new();
        for (name, entry) in given {
            let (at, entry) =
                (section.entry_path(&name), validator.required(entry, || section.entry_path(&name), T::WHAT));
            if listed.insert(name, entry).is_some() {
                validator.reject(at, DUPLICATE);
            }
        }
        Some(listed)
    }
}
