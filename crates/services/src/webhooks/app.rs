//! Parses applications, which are the accounts that own endpoints and messages.

use onceward_core::webhooks::{AppPatch, AppSpec, CreateApp, Name, bounds::TITLE_BYTES_MAX};
use onceward_http::json::{Field, Object, Validator, object};
use utoipa::ToSchema;

use super::fields::{self, BodyKind, MetadataIn, parse_removable};

#[derive(ToSchema)]
#[schema(as = ApplicationIn)]
pub struct AppBody {
    #[schema(value_type = String, min_length = 1, max_length = 256)]
    pub name: Field<String>,
    /// Your own name for the application, which is also the name of its account: 1 to 255 bytes without control
    /// characters. It cannot be changed later. Without a uid, the account is named by the application's id.
    #[schema(value_type = String, required = false, max_length = 255)]
    pub uid: Field<String>,
    /// The maximum messages per second, across all its endpoints.
    #[schema(value_type = u16, required = false, minimum = 1, rename = "throttleRate")]
    throttle_rate: Field<u64>,
    /// The older name of `throttleRate`.
    #[schema(value_type = u16, required = false, minimum = 1, rename = "rateLimit")]
    pub rate_limit: Field<u64>,
    #[schema(value_type = BTreeMap<String, String>, required = false)]
    pub metadata: Field<MetadataIn>,
    #[schema(ignore, value_type = String)]
    pub id: Field<String>,
}

object!(AppBody { name, uid, throttle_rate: "throttleRate", rate_limit: "rateLimit", metadata, id }
    read_only ["createdAt", "updatedAt"]);

/// Parses the fields of an application. `at` is its JSON path: empty, or ending in a dot.
pub fn parse_app_fields(validator: &mut Validator, body: AppBody, body_kind: BodyKind, at: &str) -> AppPatch {
    let path = |name: &str| format!("{at}{name}");
    AppPatch {
        name: body_kind.parse_required(body.name, |field| {
            fields::parse_text(validator, field, &path("name"), 1..=TITLE_BYTES_MAX)
        }),
        uid: parse_removable(body.uid, |field| fields::parse_app_uid(validator, field, &path("uid"))),
        rate_limit: fields::parse_throttle_fields(validator, body.throttle_rate, body.rate_limit, at),
        metadata: body_kind
            .parse_optional(body.metadata, |field| fields::parse_metadata(validator, field, &path("metadata"))),
    }
}

/// Parses the `application` field of a request, which describes an application to create if it doesn't exist.
pub fn parse_inline_app(validator: &mut Validator, field: Field<Object<AppBody>>, at: &str) -> Option<CreateApp> {
    let object = match field {
        Field::Absent | Field::Null => return None,
        field => validator.required(field, || format!("{at}application"), "an object")?,
    };
    let at = format!("{at}application.");
    let object = validator.object_allowing_nulls(object, &at);
    if !matches!(object.id, Field::Absent | Field::Null) {
        validator.reject(format!("{at}id"), fields::ID_NOT_CHOSEN);
    }
    let (uid, spec) = parse_complete_app(validator, object, &at)?;
    Some(CreateApp { uid, spec, get_if_exists: true })
}

/// Parses a complete application. Returns `None` if one of its fields is invalid.
pub fn parse_complete_app(validator: &mut Validator, body: AppBody, at: &str) -> Option<(Option<Name>, AppSpec)> {
    let AppPatch { name, uid, rate_limit, metadata } = parse_app_fields(validator, body, BodyKind::Whole, at);
    let spec = AppSpec { name: name?, rate_limit: rate_limit.flatten(), metadata: metadata.unwrap_or_default() };
    Some((uid.flatten(), spec))
}
