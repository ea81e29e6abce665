//! Ownership of configuration entries, which limits pruning. A run prunes only entries that belong to the owners named
//! in its files. Files without an owner prune only unowned entries.

use std::collections::BTreeMap;

use axum::{extract::State, http::StatusCode};
use onceward_core::{
    cluster::ShardId,
    command::Reply,
    limits::PolicyName,
    query::{Answer, Query},
    system::{OWNED_MAX, SetOwner, SystemCommand, SystemReply},
};
use onceward_http::{
    audit,
    auth::{AccessRequirement, Caller},
    call::{Deadline, JsonBody, PathSegments},
    json::{Field, RawObject, Validator, object, read_object},
    openapi::{NotAppliedResponse, SafeToRepeat},
    problem::{Code, Problem},
};
use onceward_services::Services;
use tokio::time::Instant;
use utoipa::ToSchema;

use crate::report::Section;

/// An upper bound on the length of an entry's name, in any section.
const NAME_BYTES_MAX: usize = 256;

/// The owners of configuration entries, both as the files declare them and as the cluster stores them. The empty name
/// means "no owner".
#[derive(Default)]
pub struct EntryOwners {
    /// For each owner, the sections and entry names in that owner's files. Empty if no file names an owner.
    listed: BTreeMap<String, BTreeMap<Section, Vec<String>>>,
    stored: BTreeMap<Section, BTreeMap<String, String>>,
}

impl EntryOwners {
    pub async fn load(
        services: &Services,
        given: Option<RawObject>,
        sections: &[Section],
        deadline: Instant,
    ) -> Result<EntryOwners, Problem> {
        let mut owners = EntryOwners::default();
        if let Some(given) = given {
            let wrong = |_| Problem::invalid("owners must have each owner's sections, with the names of their entries");
            owners.listed = serde_json::from_str(given.text()).map_err(wrong)?;
            owners.listed.keys().try_for_each(|owner| check_owner(owner))?;
        }
        for &section in sections {
            let query = Query::Owners { section: section.name().to_owned() };
            if let Answer::Owners(stored) = services.node.query(ShardId::SYSTEM, query, deadline).await? {
                owners.stored.insert(section, stored);
            }
        }
        Ok(owners)
    }

    pub fn stored(&self, section: Section, name: &str) -> &str {
        self.stored.get(&section).and_then(|owners| owners.get(name)).map_or("", String::as_str)
    }

    /// Returns whether this run may prune the entry, which requires that the files of the entry's owner contain this
    /// section.
    pub fn may_prune(&self, section: Section, name: &str) -> bool {
        match self.stored(section, name) {
            "" if self.listed.is_empty() => true,
            owner => self.listed.get(owner).is_some_and(|sections| sections.contains_key(&section)),
        }
    }

    /// Returns the owner that the files declare for each entry, leaving out files without an owner.
    pub fn declared_owners(&self) -> BTreeMap<(Section, &str), &str> {
        let mut claims = BTreeMap::new();
        for (owner, sections) in self.listed.iter().filter(|(owner, _)| !owner.is_empty()) {
            for (section, names) in sections {
                claims.extend(names.iter().map(|name| ((*section, name.as_str()), owner.as_str())));
            }
        }
        claims.retain(|(section, _), _| self.stored.contains_key(section));
        claims
    }
}

fn check_owner(owner: &str) -> Result<(), Problem> {
    if !owner.is_empty() {
        PolicyName::parse(owner).map_err(|error| Problem::invalid(format!("an owner {error}")))?;
    }
    Ok(())
}

#[derive(ToSchema)]
#[schema(as = ConfigurationOwner)]
pub struct OwnerBody {
    /// `[a-z0-9][a-z0-9_.-]{0,62}`, or the empty string for none.
    #[schema(value_type = String)]
    owner: Field<String>,
}

object!(OwnerBody { owner });

/// Sets an entry's owner. Only that owner's files prune it.
///
/// The API token needs the permission to change the section.
#[utoipa::path(
    put, path = "/v1/configuration/owners/{section}/{name}", tag = "configuration", request_body = OwnerBody,
    params(("section" = Section, Path), ("name" = String, Path)),
    responses(
        (status = 204, description = "stored"),
        (status = 400, description = "invalid_request, or limit_reached: 2000 names in the section have an owner"),
        (status = 404, description = "not_found: no such section"),
        (status = 409, description = "conflict: it needs an upgrade that is not finished"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn put_owner(
    State(services): State<Services>,
    caller: Caller,
    Deadline(deadline): Deadline,
    PathSegments((section, name)): PathSegments<(String, String)>,
    JsonBody(body): JsonBody,
) -> Result<StatusCode, Problem> {
    let unknown = || Problem::not_found(format!("the sections are {}", Section::ALL.map(Section::name).join(", ")));
    let permission = Section::ALL.into_iter().find(|known| known.name() == section).ok_or_else(unknown)?.permission();
    caller.check_access(AccessRequirement::Unbound(permission))?;
    let mut validator = Validator::default();
    let body: OwnerBody = read_object(&body, &mut validator)?;
    if name.len() > NAME_BYTES_MAX {
        validator.reject("name", format!("must have at most {NAME_BYTES_MAX} bytes"));
    }
    let owner = validator.required(body.owner, || "owner".to_owned(), "a string");
    let owner = validator.finish(owner)?;
    check_owner(&owner)?;
    audit::add_event_detail("owner", &owner);
    let command = SystemCommand::SetOwner(SetOwner { section, name, owner: Some(owner).filter(|it| !it.is_empty()) });
    match services.node.submit(ShardId::SYSTEM, command.into(), deadline).await? {
        Reply::System(SystemReply::Done) => Ok(StatusCode::NO_CONTENT),
        _ => Err(Problem::new(Code::LimitReached, format!("at most {OWNED_MAX} names in a section have an owner"))),
    }
}
