//! Tests that lists return every item exactly once, in any direction and with any filter.

use std::cell::Cell;

use bytes::Bytes;
use onceward_core::{
    command::Command,
    paging::{PAGE_READ_BYTES_MAX, PAGE_READS_MAX},
    query::{Answer, Query},
    rows::{ReadRows, Row, RowsError, Table},
    webhooks::{bounds::*, *},
};

use super::{RETRY, SECOND_US, event_type_spec};
use crate::kit::{Shard, webhooks::*};

#[test]
fn event_types_are_listed_page_by_page_in_both_orders_and_both_directions() {
    let mut shard = Shard::system();
    let names: Vec<String> = (10..31).map(|n| format!("t{n}")).collect();
    for type_name in &names {
        let spec = EventTypeSpec { archived: type_name.ends_with('5'), ..event_type_spec("") };
        shard.act(WebhookAction::EventType(EventTypeChange::Put { name: name(type_name), spec }));
    }
    for (limit, include_archived, descending) in paging_options() {
        let page = |cursor: Option<Name>, backwards: bool| {
            let list = WebhookQuery::EventTypes { cursor, backwards, descending, include_archived, limit };
            match shard.query_webhooks(list) {
                WebhookAnswer::EventTypes(ListPage { items, done, .. }) => {
                    let names: Vec<String> = items.iter().map(|item| item.name.as_str().to_owned()).collect();
                    (names, done)
                }
                other => panic!("{other:?}"),
            }
        };
        let mut expected: Vec<String> =
            names.iter().filter(|type_name| include_archived || !type_name.ends_with('5')).cloned().collect();
        if descending {
            expected.reverse();
        }
        for backwards in [false, true] {
            let (mut found, mut cursor) = (Vec::new(), None);
            loop {
                let (items, done) = page(cursor, backwards);
                assert!(items.len() <= limit as usize);
                let next = if backwards { items.first() } else { items.last() };
                cursor = next.map(|next| name(next));
                found = if backwards { [items, found].concat() } else { [found, items].concat() };
                if done {
                    break;
                }
            }
            assert_eq!(found, expected, "{limit} {include_archived} {descending} {backwards}");
        }
    }
}

fn paging_options() -> impl Iterator<Item = (u32, bool, bool)> {
    [1, 2, 3, 7, 21, 22, 250].into_iter().flat_map(|limit| {
        [(false, false), (false, true), (true, false), (true, true)].map(|(one, two)| (limit, one, two))
    })
}

/// Collects all pages of a list in one direction, and asserts that each has at most `limit` items.
fn walk<T: Clone>(limit: u32, backwards: bool, descending: bool, list: impl Fn(PageRequest) -> ListPage<T>) -> Vec<T> {
    let (mut found, mut cursor) = (Vec::new(), None);
    loop {
        let page = list(PageRequest { cursor, backwards, descending, limit });
        assert!(page.items.len() <= limit as usize);
        assert!(page.done || page.cursor.is_some(), "a page that is not the last one gets further");
        found = if backwards { [page.items, found].concat() } else { [found, page.items].concat() };
        cursor = page.cursor;
        if page.done {
            return found;
        }
    }
}

/// Asserts that paging through a list gives `expected` for every page size, order and direction.
fn assert_pages<T: Clone + PartialEq + std::fmt::Debug>(expected: &[T], list: impl Fn(PageRequest) -> ListPage<T>) {
    for (limit, backwards, descending) in paging_options() {
        let mut expected = expected.to_vec();
        if descending {
            expected.reverse();
        }
        assert_eq!(walk(limit, backwards, descending, &list), expected, "{limit} {backwards} {descending}");
    }
}

#[test]
fn every_list_returns_each_item_once_in_any_order_and_direction() {
    let mut shard = Shard::with_acme();
    let apps: Vec<_> = std::iter::once(shard.app_id()).chain((0..20).map(|_| shard.create_app(None).id)).collect();
    assert_pages(&apps, |page| match shard.query_webhooks(WebhookQuery::Apps { page }) {
        WebhookAnswer::Apps(ListPage { items, done, cursor }) => {
            ListPage { items: items.iter().map(|app| app.id).collect(), done, cursor }
        }
        other => panic!("{other:?}"),
    });
    let endpoints: Vec<_> = (0..21).map(|_| shard.endpoint(catch_all_endpoint())).collect();
    let ids: Vec<_> = endpoints.iter().map(|endpoint| endpoint.endpoint).collect();
    assert_pages(&ids, |page| match shard.query_webhooks(WebhookQuery::Endpoints { app: acme(), page }) {
        WebhookAnswer::Endpoints(ListPage { items, done, cursor }) => {
            ListPage { items: items.iter().map(|endpoint| endpoint.id).collect(), done, cursor }
        }
        other => panic!("{other:?}"),
    });
    let messages: Vec<_> = (0..21).map(|n| shard.publish(message(&n.to_string()))).collect();
    for with_payload in [false, true] {
        assert_pages(&messages, |page| {
            let filter = MessageFilter::default();
            match shard.query_webhooks(WebhookQuery::Messages { app: acme(), filter, with_payload, page }) {
                WebhookAnswer::Messages(ListPage { items, done, cursor }) => {
                    assert!(items.iter().all(|item| item.payload.is_some() == with_payload));
                    ListPage { items: items.iter().map(|message| message.id).collect(), done, cursor }
                }
                other => panic!("{other:?}"),
            }
        });
    }
    let message = MessageRef::Id(messages[3]);
    assert_pages(&ids, |page| {
        match shard.query_webhooks(WebhookQuery::Deliveries { app: acme(), message: message.clone(), page }) {
            WebhookAnswer::Deliveries(ListPage { items, done, cursor }) => {
                ListPage { items: items.iter().map(|delivery| delivery.endpoint_id).collect(), done, cursor }
            }
            other => panic!("{other:?}"),
        }
    });
}

#[test]
fn attempts_are_listed_by_message_and_by_endpoint_with_their_filters() {
    let mut shard = Shard::with_acme();
    let endpoints: Vec<_> = (0..21).map(|_| shard.endpoint(catch_all_endpoint())).collect();
    let tagged =
        NewMessage { tags: vec!["eu".to_owned()], channels: vec!["c".to_owned()], ..message_with_id("evt", "{}") };
    let first = shard.publish(tagged);
    let others: Vec<_> =
        (0..20).map(|_| shard.publish(NewMessage { event_type: name("other"), ..message("{}") })).collect();
    for &endpoint in &endpoints {
        shard.report_one(endpoint, first, 0, if endpoint == endpoints[0] { RETRY } else { DeliveryVerdict::Succeeded });
    }
    for &other in &others {
        shard.report_one(endpoints[0], other, 0, DeliveryVerdict::Exhausted);
    }
    let of_message = |filter: AttemptFilter| {
        let shard = &shard;
        move |page: PageRequest| {
            let (message, filter) = (MessageRef::EventId(name("evt")), filter.clone());
            match shard.query_webhooks(WebhookQuery::AttemptsOfMessage { app: acme(), message, filter, page }) {
                WebhookAnswer::Attempts(ListPage { items, done, cursor }) => {
                    ListPage { items: items.iter().map(|item| (item.message, item.endpoint)).collect(), done, cursor }
                }
                other => panic!("{other:?}"),
            }
        }
    };
    let of_endpoint = |filter: AttemptFilter| {
        let (shard, endpoint) = (&shard, endpoints[0].endpoint);
        move |page: PageRequest| {
            let (endpoint, filter) = (EndpointRef::Id(endpoint), filter.clone());
            match shard.query_webhooks(WebhookQuery::AttemptsOfEndpoint { app: acme(), endpoint, filter, page }) {
                WebhookAnswer::Attempts(ListPage { items, done, cursor }) => {
                    ListPage { items: items.iter().map(|item| item.message).collect(), done, cursor }
                }
                other => panic!("{other:?}"),
            }
        }
    };
    let all = AttemptFilter::default;
    let of_type =
        |type_name: &str| MessageFilter { event_types: Some(vec![name(type_name)]), ..MessageFilter::default() };
    let by_message: Vec<_> = endpoints.iter().map(|endpoint| (first, endpoint.endpoint)).collect();
    assert_pages(&by_message, of_message(all()));
    let one = Some(EndpointRef::Id(endpoints[4].endpoint));
    assert_pages(&by_message[4..5], of_message(AttemptFilter { endpoint: one, ..all() }));
    assert_pages(&by_message[1..], of_message(AttemptFilter { status: Some(AttemptStatus::Succeeded), ..all() }));
    assert_pages(&by_message[..1], of_message(AttemptFilter { status_code_class: Some(5), ..all() }));
    assert_pages(&[], of_message(AttemptFilter { message: of_type("other"), ..all() }));

    let by_endpoint: Vec<_> = [&[first], &others[..]].concat();
    assert_pages(&by_endpoint, of_endpoint(all()));
    assert_pages(&others, of_endpoint(AttemptFilter { message: of_type("other"), ..all() }));
    assert_pages(&[first], of_endpoint(AttemptFilter { status: Some(AttemptStatus::Retrying), ..all() }));
    assert_pages(&by_endpoint, of_endpoint(AttemptFilter { status: Some(AttemptStatus::Failed), ..all() }));
    let tag = MessageFilter { tag: Some("eu".to_owned()), ..MessageFilter::default() };
    assert_pages(&[first], of_endpoint(AttemptFilter { message: tag, ..all() }));
    let before = MessageFilter { before_wall_ms: Some(1_700_000_000_000), ..MessageFilter::default() };
    assert_pages(&[], of_endpoint(AttemptFilter { message: before, ..all() }));

    let attempt = shard.attempts_of(first).remove(2);
    let get = |message: MessageId| {
        shard.query_webhooks(WebhookQuery::Attempt {
            app: acme(),
            message: MessageRef::Id(message),
            attempt: attempt.id,
        })
    };
    assert_eq!(get(first), WebhookAnswer::Attempt(attempt.clone()));
    assert_eq!(get(others[0]), WebhookAnswer::NotFound(MissingObject::Attempt));
}

#[test]
fn messages_are_listed_by_type_channel_tag_and_time() {
    let mut shard = Shard::with_acme();
    let mut messages = Vec::new();
    for n in 0..12_u32 {
        shard.now += SECOND_US;
        let (event_type, channel, tag) = (format!("t{}", n % 2), format!("c{}", n % 3), format!("g{}", n % 4));
        messages.push(shard.publish(NewMessage {
            event_type: name(&event_type),
            channels: vec!["all".to_owned(), channel],
            tags: vec![tag],
            ..message("{}")
        }));
    }
    let wall_ms = |n: u64| 1_700_000_000_000 + 2_000 + n * 1_000;
    let list = |filter: MessageFilter| {
        let shard = &shard;
        move |page: PageRequest| match shard.query_webhooks(WebhookQuery::Messages {
            app: acme(),
            filter: filter.clone(),
            with_payload: true,
            page,
        }) {
            WebhookAnswer::Messages(ListPage { items, done, cursor }) => {
                ListPage { items: items.iter().map(|message| message.id).collect(), done, cursor }
            }
            other => panic!("{other:?}"),
        }
    };
    let none = MessageFilter::default;
    let every = |step: usize, from: usize| messages[from..].iter().step_by(step).copied().collect::<Vec<_>>();
    assert_pages(&every(2, 1), list(MessageFilter { event_types: Some(vec![name("t1"), name("t9")]), ..none() }));
    assert_pages(&every(3, 2), list(MessageFilter { channel: Some("c2".to_owned()), ..none() }));
    assert_pages(&messages, list(MessageFilter { channel: Some("all".to_owned()), ..none() }));
    assert_pages(&every(4, 3), list(MessageFilter { tag: Some("g3".to_owned()), ..none() }));
    assert_pages(&messages[..5], list(MessageFilter { before_wall_ms: Some(wall_ms(5)), ..none() }));
    assert_pages(&messages[5..], list(MessageFilter { after_wall_ms: Some(wall_ms(5)), ..none() }));
    assert_pages(&[], list(MessageFilter { event_types: Some(vec![]), ..none() }));
}

#[test]
fn page_ends_early_at_its_read_or_size_budget_and_the_next_continues() {
    let mut shard = Shard::with_acme();
    let large = "x".repeat(PAYLOAD_BYTES_MAX);
    let messages: Vec<_> = (0..9).map(|_| shard.publish(message(&large))).collect();
    let list = |page| match shard.query_webhooks(WebhookQuery::Messages {
        app: acme(),
        filter: MessageFilter::default(),
        with_payload: true,
        page,
    }) {
        WebhookAnswer::Messages(page) => page,
        other => panic!("{other:?}"),
    };
    let page = list(full_page());
    assert!(!page.done && page.items.len() < 6, "{} items", page.items.len());
    assert_pages(&messages, |page| {
        let ListPage { items, done, cursor } = list(page);
        ListPage { items: items.iter().map(|message| message.id).collect(), done, cursor }
    });

    let mut shard = Shard::with_acme();
    for _ in 0..PAGE_READS_MAX + 100 {
        shard.publish(message("{}"));
    }
    let rare = shard.publish(NewMessage { event_type: name("rare"), ..message("{}") });
    let filter = MessageFilter { event_types: Some(vec![name("rare")]), ..MessageFilter::default() };
    let list = |page| match shard.query_webhooks(WebhookQuery::Messages {
        app: acme(),
        filter: filter.clone(),
        with_payload: false,
        page,
    }) {
        WebhookAnswer::Messages(page) => page,
        other => panic!("{other:?}"),
    };
    let page = list(full_page());
    assert!(page.items.is_empty() && !page.done && page.cursor.is_some());
    let page = list(PageRequest { cursor: page.cursor, ..full_page() });
    assert!(page.items[0].id == rare && page.done);
}

/// A row store that counts the rows and bytes read from it.
struct ReadCountingRows<'r> {
    rows: &'r dyn ReadRows,
    reads: Cell<usize>,
    bytes: Cell<usize>,
}

impl ReadCountingRows<'_> {
    fn count(&self, rows: &[Row]) {
        self.reads.set(self.reads.get() + rows.len());
        self.bytes.set(self.bytes.get() + rows.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>());
    }
}

impl ReadRows for ReadCountingRows<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, RowsError> {
        let found = self.rows.get(table, key)?;
        self.count(&[(Bytes::copy_from_slice(key), found.clone().unwrap_or_default())]);
        Ok(found)
    }

    fn scan(&self, table: Table, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<Row>, RowsError> {
        self.rows.scan(table, prefix, after, limit).inspect(|rows| self.count(rows))
    }

    fn scan_back(&self, table: Table, prefix: &[u8], to: Option<&[u8]>, limit: usize) -> Result<Vec<Row>, RowsError> {
        self.rows.scan_back(table, prefix, to, limit).inspect(|rows| self.count(rows))
    }
}

/// Pages through a list whose filter matches nothing. Asserts that each page reads about as much as its budget allows
/// and advances the cursor, and that the list ends.
fn assert_empty_search_is_bounded_per_page(shard: &Shard, query: impl Fn(PageRequest) -> (WebhookQuery, &'static str)) {
    let (mut asked, mut pages) = (full_page(), 0);
    loop {
        let rows = ReadCountingRows { rows: &shard.rows, reads: Cell::new(0), bytes: Cell::new(0) };
        let (query, list) = query(asked);
        let answer = onceward_core::query::answer(shard.id, &rows, &Query::Webhook(query)).unwrap();
        let (found, done, cursor) = match answer {
            Answer::Webhook(WebhookAnswer::Messages(page)) => (page.items.len(), page.done, page.cursor),
            Answer::Webhook(WebhookAnswer::Attempts(page)) => (page.items.len(), page.done, page.cursor),
            other => panic!("{other:?}"),
        };
        assert_eq!(found, 0, "{list}");
        // The last batch of reads may exceed the budget.
        assert!(rows.reads.get() <= PAGE_READS_MAX + 500, "{list}: {} rows", rows.reads.get());
        assert!(rows.bytes.get() <= PAGE_READ_BYTES_MAX + (3 << 20), "{list}: {} bytes", rows.bytes.get());
        pages += 1;
        if done {
            assert!(pages > 1, "{list}: everything was read at once");
            return;
        }
        assert!(cursor.is_some() && cursor != asked.cursor, "{list}: the next page would be the same");
        asked.cursor = cursor;
    }
}

#[test]
fn filter_that_matches_nothing_stays_within_the_read_budget_of_a_page() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let messages: Vec<_> = (0..PAGE_READS_MAX / 2).map(|_| shard.publish(message("{}"))).collect();
    for some in messages.chunks(OUTCOMES_MAX) {
        shard.report(some.iter().map(|message| outcome(endpoint, *message, 0, DeliveryVerdict::Succeeded)).collect());
    }
    let tag = || MessageFilter { tag: Some("none".to_owned()), ..MessageFilter::default() };
    assert_empty_search_is_bounded_per_page(&shard, |page| {
        let filter = AttemptFilter { message: tag(), ..AttemptFilter::default() };
        let endpoint = EndpointRef::Id(endpoint.endpoint);
        (WebhookQuery::AttemptsOfEndpoint { app: acme(), endpoint, filter, page }, "attempts of an endpoint")
    });
    let more = (0..PAGE_READS_MAX).map(|_| Command::Webhook(Box::new(shard.webhook(publishing(message("{}"))))));
    let more = more.collect();
    shard.apply_all(more);
    assert_empty_search_is_bounded_per_page(&shard, |page| {
        (WebhookQuery::Messages { app: acme(), filter: tag(), with_payload: true, page }, "messages")
    });
}

#[test]
fn skipping_archived_event_types_stays_within_the_read_budget_of_a_page() {
    let mut shard = Shard::system();
    let schemas = Some(format!("\"{}\"", "x".repeat(SCHEMAS_BYTES_MAX - 2)));
    let types = PAGE_READ_BYTES_MAX / SCHEMAS_BYTES_MAX + 20;
    for number in 0..types {
        let spec = EventTypeSpec { archived: true, schemas: schemas.clone(), ..event_type_spec("") };
        shard.act(WebhookAction::EventType(EventTypeChange::Put { name: name(&format!("t{number:03}")), spec }));
    }
    let page = |cursor| {
        let list =
            WebhookQuery::EventTypes { cursor, backwards: false, descending: false, include_archived: false, limit: 9 };
        match shard.query_webhooks(list) {
            WebhookAnswer::EventTypes(page) => page,
            other => panic!("{other:?}"),
        }
    };
    let first = page(None);
    assert!(first.items.is_empty() && !first.done && first.cursor.is_some());
    let second = page(first.cursor);
    assert!(second.items.is_empty() && second.done);
}
