//! Parses and lists event types. They form a catalogue for people to read: a message may have a type that is not in it.

use onceward_core::webhooks::{
    EventTypePatch, EventTypeSpec, EventTypeView, ListPage, Name, WebhookQuery,
    bounds::{DESCRIPTION_BYTES_MAX, PAGE_MAX, SCHEMAS_BYTES_MAX},
};
use onceward_http::{
    json::{Field, RawObject, Validator, object, read_allowing_nulls, truncate_for_error},
    problem::Problem,
};
use tokio::time::Instant as Until;
use utoipa::ToSchema;

use super::{
    fields::{self, BodyKind, RemovableFieldPatch, SetIn, parse_removable},
    request::run_query,
    schemas,
};
use crate::{Services, bounds::PAYLOAD_DEPTH_MAX};

#[derive(ToSchema)]
#[schema(as = EventTypeIn)]
pub struct EventTypeBody {
    /// Required by POST. It can't be changed, so otherwise it must be the name in the path.
    #[schema(value_type = String, required = false, max_length = 256, pattern = "^[a-zA-Z0-9\\-_.]+$")]
    pub name: Field<String>,
    #[schema(value_type = String, max_length = 1024)]
    pub description: Field<String>,
    #[schema(value_type = bool, required = false)]
    pub archived: Field<bool>,
    #[schema(value_type = bool, required = false)]
    pub deprecated: Field<bool>,
    /// JSON schemas by version, like `{"1": {…}}`, kept as they are. At most 64 KiB.
    #[schema(value_type = Object, required = false)]
    pub schemas: Field<RawObject>,
    /// Whether a message of this type must match the newest schema. A change takes effect within a moment.
    #[schema(value_type = bool, required = false, rename = "validatePayloads")]
    validate_payloads: Field<bool>,
    #[schema(value_type = String, required = false, max_length = 256, rename = "groupName")]
    pub group_name: Field<String>,
    #[schema(value_type = String, required = false, max_length = 256, rename = "featureFlag")]
    pub feature_flag: Field<String>,
    /// The newer form of `featureFlag`, with at most one flag.
    #[schema(value_type = Vec<String>, required = false, max_items = 1, rename = "featureFlags")]
    feature_flags: Field<SetIn<1>>,
}

object!(EventTypeBody {
    name,
    description,
    archived,
    deprecated,
    schemas,
    validate_payloads: "validatePayloads",
    group_name: "groupName",
    feature_flag: "featureFlag",
    feature_flags: "featureFlags",
} read_only ["createdAt", "updatedAt"]);

/// Parses the fields of an event type, except its name.
pub fn parse_event_type_fields(validator: &mut Validator, body: EventTypeBody, body_kind: BodyKind) -> EventTypePatch {
    let flag =
        |validator: &mut Validator, field, path: &str| validator.required(field, || path.to_owned(), "true or false");
    EventTypePatch {
        description: body_kind.parse_required(body.description, |field| {
            fields::parse_text(validator, field, "description", 0..=DESCRIPTION_BYTES_MAX)
        }),
        archived: body_kind.parse_optional(body.archived, |field| flag(validator, field, "archived")),
        deprecated: body_kind.parse_optional(body.deprecated, |field| flag(validator, field, "deprecated")),
        feature_flag: parse_feature_flag(validator, body.feature_flag, body.feature_flags),
        group_name: parse_removable(body.group_name, |field| fields::parse_name(validator, field, "groupName")),
        schemas: parse_removable(body.schemas, |field| parse_schemas(validator, field)),
        validates: body_kind.parse_optional(body.validate_payloads, |field| flag(validator, field, "validatePayloads")),
    }
}

/// Parses `featureFlags`, or its older form `featureFlag`. If both name a flag, `featureFlags` wins.
fn parse_feature_flag(
    validator: &mut Validator,
    one: Field<String>,
    list: Field<SetIn<1>>,
) -> RemovableFieldPatch<Name> {
    match (list, one) {
        (Field::Given(list), _) if list.count > 1 => {
            validator.reject("featureFlags", format!("must be a list of at most one flag, not of {}", list.count));
            None
        }
        (Field::Given(list), Field::Given(_)) if list.count == 0 => {
            validator.reject("featureFlags", "is empty, but featureFlag names a flag; give only one of them");
            None
        }
        (Field::Given(list), _) if list.count == 0 => Some(None),
        (Field::Null, Field::Absent) => Some(None),
        (Field::Absent | Field::Null, one) => {
            parse_removable(one, |field| fields::parse_name(validator, field, "featureFlag"))
        }
        (list, _) => {
            parse_removable(list, |field| fields::parse_name_set(validator, field, "featureFlags")?.pop_first())
        }
    }
}

fn parse_schemas(validator: &mut Validator, field: Field<RawObject>) -> Option<String> {
    const _: () = assert!(SCHEMAS_BYTES_MAX == 65_536 && PAYLOAD_DEPTH_MAX == 128);
    let given = validator.required(field, || "schemas".to_owned(), "a JSON object, or null")?;
    let bytes = given.text().len();
    if bytes > SCHEMAS_BYTES_MAX {
        validator.reject_too_large("schemas", format!("has {bytes} bytes; at most 65536 are allowed"));
    } else if given.depth() > PAYLOAD_DEPTH_MAX {
        validator.reject("schemas", "must be at most 128 levels deep");
    } else {
        return Some(given.text().to_owned());
    }
    None
}

/// Rejects schemas that don't compile, if they are used to validate payloads or `webhooks.strict_event_types` is set.
pub fn check_schemas(services: &Services, schemas: Option<&str>, validates: bool) -> Result<(), Problem> {
    let mut validator = Validator::default();
    let checked = schemas.filter(|_| validates || services.webhooks.strict_event_types);
    for (version, error) in checked.map(schemas::compile_errors).unwrap_or_default() {
        validator
            .reject(format!("schemas[{:?}]", truncate_for_error(&version)), format!("is not a JSON schema: {error}"));
    }
    validator.finish(Some(()))
}

pub fn parse_complete_event_type(
    validator: &mut Validator,
    body: EventTypeBody,
    validates: bool,
) -> Option<EventTypeSpec> {
    let read = parse_event_type_fields(validator, body, BodyKind::Whole);
    Some(EventTypeSpec {
        description: read.description?,
        archived: read.archived.unwrap_or_default(),
        deprecated: read.deprecated.unwrap_or_default(),
        feature_flag: read.feature_flag.flatten(),
        group_name: read.group_name.flatten(),
        schemas: read.schemas.flatten(),
        validates: read.validates.unwrap_or(validates),
    })
}

/// Parses and validates the body of `PUT`.
pub fn parse_put(body: &[u8]) -> Result<EventTypeSpec, Problem> {
    parse_with_default(body, false)
}

/// Parses a complete event type. `validates` is the default if the body omits `validatePayloads`.
pub fn parse_with_default(body: &[u8], validates: bool) -> Result<EventTypeSpec, Problem> {
    let mut validator = Validator::default();
    let body: EventTypeBody = read_allowing_nulls(body, &mut validator)?;
    let spec = parse_complete_event_type(&mut validator, body, validates);
    validator.finish(spec)
}

/// Applies the filter-map function `take` to every event type that isn't archived, in name order.
pub async fn collect_unarchived<T>(
    services: &Services,
    take: impl FnMut(EventTypeView) -> Option<T>,
    deadline: Until,
) -> Result<Vec<T>, Problem> {
    collect_event_types(services, false, take, || deadline).await
}

/// Applies the filter-map function `take` to the event types, in name order. `deadline` is called once for each page.
pub async fn collect_event_types<T>(
    services: &Services,
    include_archived: bool,
    mut take: impl FnMut(EventTypeView) -> Option<T>,
    deadline: impl Fn() -> Until,
) -> Result<Vec<T>, Problem> {
    let (mut all, mut cursor) = (Vec::new(), None);
    loop {
        let query =
            WebhookQuery::EventTypes { cursor, backwards: false, descending: false, include_archived, limit: PAGE_MAX };
        let page: ListPage<EventTypeView, Name> = run_query(services, query, deadline()).await?;
        all.extend(page.items.into_iter().filter_map(&mut take));
        cursor = page.cursor;
        if page.done || cursor.is_none() {
            return Ok(all);
        }
    }
}
