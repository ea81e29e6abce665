//! Imports event types from the webhooks that an OpenAPI document describes.
//!
//! The whole document is parsed and validated before the first event type is written. For an existing event type, only
//! the fields that the document states are changed, as with `PATCH`.

mod bundle;
mod content;
mod document;
mod sample;
mod webhook;

use std::collections::BTreeMap;

use self::{content::take_schemas_and_examples, document::LazyDocument, webhook::DocumentError};
use axum::{Json, extract::State};
use futures::{StreamExt, TryStreamExt, stream};
use onceward_core::webhooks::{
    EventTypeChange, EventTypePatch, EventTypeSpec, EventTypeView, Name, RequestIdempotencyKey, WebhookAction,
    WebhookRefusal, WebhookReply, bounds::EVENT_TYPES_MAX,
};
use onceward_http::{
    bounds::DOCUMENT_BYTES_MAX,
    json::{Field, RawObject, Validator, object, read_allowing_nulls},
    problem::{Problem, RequestPart},
};
use onceward_services::{
    Services,
    webhooks::{
        event_type,
        problems::{invalid_field_problem, refusal_problem},
        request::PerOperationTimeout,
    },
};
use onceward_shard::WebhookWrite;
use serde::Serialize;
use serde_json::value::RawValue;
use tokio::{sync::Mutex, task::spawn_blocking, time::Instant};
use utoipa::ToSchema;

use super::{
    openapi_types::InvalidWriteResponse,
    request::{EVENT_TYPE_SCOPE, WriteRequest},
};

/// The maximum body size of an import request.
pub const IMPORT_BODY_BYTES_MAX: usize = DOCUMENT_BYTES_MAX;
/// The maximum size of the schemas and examples of one imported event type, chosen so that they fit into a log entry
/// and into a page of a list.
const IMPORTED_SCHEMA_BYTES_MAX: usize = 960 << 10;
/// The maximum total size of the schemas and examples in one import. Each event type has its own copy of the schemas
/// that it refers to.
const IMPORTED_BYTES_MAX: usize = 32 << 20;
/// The number of event types that are written concurrently.
const CONCURRENT_WRITES: usize = 8;
/// The maximum number of warnings about one webhook in the response.
const WARNINGS_MAX: usize = 4;
/// The maximum length of a parse error's message, which may quote the document.
const REASON_CHARS_MAX: usize = 300;

/// Lets a node run only one import at a time, because an import takes a whole core and a lot of memory.
static IMPORT_LOCK: Mutex<()> = Mutex::const_new(());

#[derive(ToSchema)]
#[schema(as = EventTypeImportOpenApiIn)]
pub struct ImportBody {
    /// The document.
    #[schema(value_type = Object, required = false)]
    spec: Field<RawObject>,
    /// The document as text, in YAML or JSON, instead of `spec`.
    #[schema(value_type = String, required = false, rename = "specRaw")]
    spec_raw: Field<String>,
    /// Only report what would change. Default: false.
    #[schema(value_type = bool, required = false, rename = "dryRun")]
    dry_run: Field<bool>,
    /// Archive all event types that are not in the document. Default: false.
    #[schema(value_type = bool, required = false, rename = "replaceAll")]
    replace_all: Field<bool>,
}

object!(ImportBody { spec, spec_raw: "specRaw", dry_run: "dryRun", replace_all: "replaceAll" });

#[derive(Serialize, ToSchema)]
#[schema(as = EventTypeImportOpenApiOut)]
pub struct ImportOut {
    data: ImportData,
}

#[derive(Serialize, ToSchema)]
#[schema(as = EventTypeImportOpenApiOutData)]
pub struct ImportData {
    /// The names of the event types that were written.
    modified: Vec<String>,
    /// With `dryRun`: the event types that would be written.
    to_modify: Option<Vec<ImportedOut>>,
    /// With `replaceAll`: the names of the event types that were archived, or would be.
    archived: Vec<String>,
    /// What could not be taken from the document, such as an example that doesn't match its schema.
    warnings: Vec<String>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = EventTypeFromOpenApi)]
#[serde(rename_all = "camelCase")]
pub struct ImportedOut {
    name: String,
    description: String,
    deprecated: bool,
    /// The schema that would become version 1.
    #[schema(value_type = Option<Object>)]
    schemas: Option<Box<RawValue>>,
    group_name: Option<String>,
    feature_flag: Option<String>,
    feature_flags: Option<Vec<String>>,
}

/// The unparsed OpenAPI document of an import request: a JSON object, or YAML or JSON text.
enum RawDocument {
    Object(RawObject),
    Text(String),
}

/// The writes that an import will make, and its warnings.
struct ImportPlan {
    writes: Vec<EventTypeWrite>,
    /// The stored event types that are neither archived nor in the document.
    others: Vec<Name>,
    warnings: Vec<String>,
}

struct EventTypeWrite {
    name: Name,
    patch: EventTypePatch,
    /// The schema of version 1. It is set only in a dry run.
    schema: Option<Box<RawValue>>,
    /// The stored event type before the import, without its schemas.
    before: Option<EventTypeSpec>,
}

/// Creates or updates event types from the webhooks of an OpenAPI document.
///
/// The name of a webhook is the name of its event type. The schema of its JSON body becomes version 1, with an example.
/// Anything the document omits stays unchanged.
#[utoipa::path(
    post, path = "/api/v1/event-type/import/openapi", tag = "webhooks",
    operation_id = "v1.event-type.import-openapi", request_body = ImportBody,
    params((
        "idempotency-key" = Option<String>, Header,
        description = "1 to 255 bytes; retrying with the same key writes no event type twice"
    )),
    responses(
        (status = 200, description = "the event types that were written, or would be", body = ImportOut),
        (status = 400, description = "limit_reached: no more can be created"),
        (status = 413, description = "too_large: the body"),
        InvalidWriteResponse,
        (status = 503, description = "unavailable: at least one event type was not written"),
        (status = 504, description = "outcome_unknown: some may have been written; retrying is safe"),
    )
)]
pub async fn import_openapi(
    State(services): State<Services>,
    PerOperationTimeout(timeout): PerOperationTimeout,
    call: WriteRequest,
) -> Result<Json<ImportOut>, Problem> {
    let deadline = || Instant::now() + timeout;
    let importing = IMPORT_LOCK.lock().await;
    let mut validator = Validator::default();
    let body: ImportBody = read_allowing_nulls(&call.body, &mut validator)?;
    let mut flag = |field, name: &str| validator.optional(field, || name.to_owned(), "true or false") == Some(true);
    let (dry_run, replace_all) = (flag(body.dry_run, "dryRun"), flag(body.replace_all, "replaceAll"));
    if dry_run {
        onceward_http::audit::add_event_detail("dry_run", true);
    }
    let source = parse_raw_document(&mut validator, body.spec, body.spec_raw);
    let source = validator.finish(source)?;

    let by_name = |found: EventTypeView| Some((found.name, found.spec));
    let stored = BTreeMap::from_iter(event_type::collect_event_types(&services, true, by_name, deadline).await?);
    let (count, is_strict) = (stored.len(), services.webhooks.strict_event_types);
    // Move the lock into the blocking task, which keeps running even if the caller disconnects.
    let planning = spawn_blocking(move || (source.into_import_plan(stored, is_strict, dry_run), importing));
    let (plan, _importing) = planning.await.map_err(|_| Problem::unavailable("not applied: the import was stopped"))?;
    let ImportPlan { writes, others, warnings } =
        plan.map_err(|(at, error)| invalid_field_problem(RequestPart::Body, &at, error))?;
    if count + writes.iter().filter(|write| write.before.is_none()).count() > EVENT_TYPES_MAX as usize {
        return Err(refusal_problem(WebhookRefusal::TooMany { max: EVENT_TYPES_MAX }));
    }
    let others = if replace_all { others } else { Vec::new() };
    let archived = others.iter().map(|name| name.as_str().to_owned()).collect();
    if dry_run {
        let to_modify = Some(writes.into_iter().map(EventTypeWrite::preview).collect());
        return Ok(Json(ImportOut { data: ImportData { modified: Vec::new(), to_modify, archived, warnings } }));
    }

    let modified = writes.iter().map(|write| write.name.as_str().to_owned()).collect();
    let send = |(at, write): (usize, EventTypeWrite)| {
        write.create_or_patch(&services, call.request_key(format!("{EVENT_TYPE_SCOPE}/{at}")), deadline)
    };
    let mut writes = writes.into_iter().enumerate();
    // Send the first write alone, to find out whether the idempotency key was used for another document.
    if let Some(first) = writes.next() {
        send(first).await?;
    }
    stream::iter(writes).map(send).buffer_unordered(CONCURRENT_WRITES).try_collect::<()>().await?;
    let archiving = stream::iter(others).map(|name| archive(&services, name, deadline()));
    archiving.buffer_unordered(CONCURRENT_WRITES).try_collect::<()>().await?;
    Ok(Json(ImportOut { data: ImportData { modified, to_modify: None, archived, warnings } }))
}

fn parse_raw_document(
    validator: &mut Validator,
    spec: Field<RawObject>,
    spec_raw: Field<String>,
) -> Option<RawDocument> {
    match (spec, spec_raw) {
        (spec @ (Field::Given(_) | Field::Wrong(_)), Field::Absent | Field::Null) => {
            validator.required(spec, || "spec".to_owned(), "an OpenAPI document").map(RawDocument::Object)
        }
        (Field::Absent | Field::Null, text @ (Field::Given(_) | Field::Wrong(_))) => {
            validator.required(text, || "specRaw".to_owned(), "an OpenAPI document as text").map(RawDocument::Text)
        }
        _ => {
            validator.reject("spec", "or specRaw must be given, and not both");
            None
        }
    }
}

impl RawDocument {
    fn into_import_plan(
        self,
        stored: BTreeMap<Name, EventTypeSpec>,
        is_strict: bool,
        dry_run: bool,
    ) -> Result<ImportPlan, DocumentError> {
        let (field, text) = match &self {
            RawDocument::Object(object) => ("spec", object.text()),
            // A client may send a file's text undecoded. With its byte order mark, JSON would be read as YAML.
            RawDocument::Text(text) => ("specRaw", text.trim_start_matches('\u{feff}')),
        };
        let unreadable = |why: &str| {
            (field.to_owned(), format!("can't be read: {}", why.chars().take(REASON_CHARS_MAX).collect::<String>()))
        };
        let converted;
        let root: &RawValue = match serde_json::from_str(text) {
            Ok(root) => root,
            Err(_) => {
                converted = onceward_yaml::to_json(text).map_err(|why| unreadable(&why))?;
                serde_json::from_str(&converted).map_err(|error| unreadable(&error.to_string()))?
            }
        };
        let document = LazyDocument::new(root);
        let plan = ImportPlan::new(&document, stored, is_strict, dry_run);
        document.parse_error().map_or(plan, |why| Err(unreadable(why)))
    }
}

impl ImportPlan {
    fn new(
        document: &LazyDocument<'_>,
        mut stored: BTreeMap<Name, EventTypeSpec>,
        is_strict: bool,
        dry_run: bool,
    ) -> Result<ImportPlan, DocumentError> {
        let (mut writes, mut warnings, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (name, item) in webhook::find_webhooks(document)? {
            let wrong = |error| (item.at.clone(), error);
            let mut webhook = item.parse(document).map_err(wrong)?;
            let mut before = stored.remove(&name);
            let schemas_before = before.as_mut().and_then(|before| before.schemas.take());
            let must_compile = is_strict || before.as_ref().is_some_and(|before| before.validates);
            let content =
                take_schemas_and_examples(&mut webhook, schemas_before.as_deref(), must_compile).map_err(wrong)?;
            let (schema, schemas) = content.map(|content| (content.schema, content.schemas)).unzip();
            bytes += schemas.as_ref().map_or(0, String::len);
            if bytes > IMPORTED_BYTES_MAX {
                let error =
                    format!("have more than {IMPORTED_BYTES_MAX} bytes of schemas in all; import them in parts");
                return Err(("webhooks".to_owned(), error));
            }
            webhook.warnings.dedup();
            // Keep the last warnings, which are about the result. The first ones are only about individual examples.
            let skipped = webhook.warnings.len().saturating_sub(WARNINGS_MAX);
            warnings.extend(webhook.warnings.iter().skip(skipped).map(|warning| format!("{} {warning}", item.at)));
            let patch = EventTypePatch {
                description: webhook.description,
                archived: Some(false),
                deprecated: webhook.deprecated,
                feature_flag: webhook.feature_flag,
                group_name: webhook.group_name,
                schemas: schemas.map(Some),
                validates: None,
            };
            writes.push(EventTypeWrite { name, patch, schema: schema.filter(|_| dry_run), before });
        }
        let others = stored.into_iter().filter(|(_, spec)| !spec.archived).map(|(name, _)| name).collect();
        Ok(ImportPlan { writes, others, warnings })
    }
}

impl EventTypeWrite {
    /// Returns the event type as it will be after this write.
    fn resulting_spec(&self) -> EventTypeSpec {
        let (patch, before) = (self.patch.clone(), self.before.as_ref());
        EventTypeSpec {
            description: patch.description.or(before.map(|before| before.description.clone())).unwrap_or_default(),
            archived: false,
            deprecated: patch.deprecated.unwrap_or(before.is_some_and(|before| before.deprecated)),
            feature_flag: patch.feature_flag.unwrap_or(before.and_then(|before| before.feature_flag.clone())),
            group_name: patch.group_name.unwrap_or(before.and_then(|before| before.group_name.clone())),
            schemas: patch.schemas.flatten(),
            validates: before.is_some_and(|before| before.validates),
        }
    }

    fn preview(self) -> ImportedOut {
        let EventTypeSpec { description, deprecated, feature_flag, group_name, .. } = self.resulting_spec();
        let text = |name: Name| name.as_str().to_owned();
        let feature_flag = feature_flag.map(text);
        ImportedOut {
            name: text(self.name),
            description,
            deprecated,
            schemas: self.schema,
            group_name: group_name.map(text),
            feature_flags: feature_flag.clone().map(|flag| vec![flag]),
            feature_flag,
        }
    }

    /// Creates or patches the event type. If another call has just created or expunged it, retries with the other
    /// operation.
    async fn create_or_patch(
        self,
        services: &Services,
        request: Option<RequestIdempotencyKey>,
        deadline: impl Fn() -> Instant,
    ) -> Result<(), Problem> {
        let mut exists = self.before.is_some();
        for _ in 0..2 {
            let name = self.name.clone();
            let change = match exists {
                true => EventTypeChange::Patch { name, patch: self.patch.clone() },
                false => EventTypeChange::Create { name, spec: self.resulting_spec() },
            };
            let call = WebhookWrite { action: WebhookAction::EventType(change), request: request.clone() };
            match services.node.webhook_write(call, deadline()).await? {
                WebhookReply::Refused(WebhookRefusal::Taken | WebhookRefusal::NoEventType) => exists = !exists,
                WebhookReply::Refused(refusal) => return Err(refusal_problem(refusal)),
                _ => return Ok(()),
            }
        }
        Err(Problem::unavailable(format!("{} was not written: another call is changing it", self.name.as_str())))
    }
}

async fn archive(services: &Services, name: Name, deadline: Instant) -> Result<(), Problem> {
    let action = WebhookAction::EventType(EventTypeChange::Delete { name, expunge: false });
    match services.node.webhook_write(WebhookWrite { action, request: None }, deadline).await? {
        WebhookReply::Refused(refusal) if refusal != WebhookRefusal::NoEventType => Err(refusal_problem(refusal)),
        _ => Ok(()),
    }
}
