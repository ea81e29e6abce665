//! Tests with request bodies crafted to use up memory. Whatever they contain, a node needs little more memory than
//! their size.

use std::collections::BTreeSet;

use onceward_tests::{client::ApiClient, cluster::Cluster, process_stats::peak_resident_bytes};
use serde_json::Value;

/// How much the node's memory may grow over all bodies. The largest ones have 4 MiB, and two are read at a time.
const GROWTH_BYTES_MAX: u64 = 64 << 20;
/// The largest allowed error response. It must not quote the whole rejected input.
const ANSWER_BYTES_MAX: usize = 32 << 10;

/// The beginning, a repeated part, and the end of a JSON value.
const SHAPES: [(&str, &str, &str); 9] = [
    ("[1", ",1", "]"),
    (r#"[""#, r#"",""#, r#""]"#),
    ("[{}", ",{}", "]"),
    (r#"{"a":1"#, r#","a":1"#, "}"),
    (r#"{"a":{}"#, r#","":{"b":1}"#, "}"),
    (r#"{"a":{"b":1"#, r#","b":1"#, "}}"),
    (r#"{"a":["""#, r#","""#, "]}"),
    (r#""\u0001"#, r"\u0001", r#"""#),
    ("[", "[", ""),
];

/// All fields of a schema, each as the text before its value and the text after it.
fn fields(
    document: &Value,
    schema: &Value,
    before: &str,
    behind: &str,
    depth: usize,
    found: &mut BTreeSet<[String; 2]>,
) {
    found.insert([before.to_owned(), behind.to_owned()]);
    let schema = match schema["$ref"].as_str() {
        Some(reference) => document.pointer(reference.trim_start_matches('#')).unwrap(),
        None => schema,
    };
    if depth == 0 {
        return;
    }
    for (name, member) in schema["properties"].as_object().into_iter().flatten() {
        let (before, behind) = (format!("{before}{{{name:?}:"), format!("}}{behind}"));
        fields(document, member, &before, &behind, depth - 1, found);
    }
    if schema["items"].is_object() {
        fields(document, &schema["items"], &format!("{before}["), &format!("]{behind}"), depth, found);
    }
}

/// Returns the largest body size that an operation accepts, as stated in its 413 response.
async fn body_bytes_max(api: &ApiClient, method: &str, path: &str) -> usize {
    // The node ends the connection without reading everything.
    let headers = [("content-type", "application/json"), ("connection", "close")];
    let refused = api.send(method, path, &headers, vec![b' '; 9 << 20]).await.unwrap().expect_status(413);
    let (_, said) = refused.body.split_once("the body is over ").unwrap_or_else(|| panic!("{path}: {refused:?}"));
    said.split(' ').next().unwrap().parse().unwrap()
}

async fn send(api: &ApiClient, method: &str, path: &str, body: Vec<u8>) -> (u16, String) {
    let answer = api.send(method, path, &[("content-type", "application/json")], body).await.unwrap();
    // The line of a batch has the status of its request.
    let line = serde_json::from_str::<Value>(&answer.body).ok().filter(|_| path.ends_with("batch"));
    (line.and_then(|line| line["status"].as_u64()).map_or(answer.status, |status| status as u16), answer.body)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_body_takes_much_more_memory_than_its_size() {
    let mut cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let (api, pid) = (cluster.api(1), cluster.node(1).pid());
    let document = api.get("/openapi.json").await.expect_status(200).json();
    let before = peak_resident_bytes(pid);
    let mut bodies = 0;
    for (path, item) in document["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
            if schema.is_null() {
                continue;
            }
            let (method, path) = (method.to_uppercase(), path.replace(['{', '}'], ""));
            // Only an import takes more, and half of that is enough to see whether memory multiplies.
            let bytes_max = body_bytes_max(&api, &method, &path).await.min(4 << 20);
            let mut found = BTreeSet::new();
            fields(&document, schema, "", "", 3, &mut found);
            for [head, tail] in &found {
                for (first, repeated, last) in SHAPES {
                    let room = bytes_max - head.len() - first.len() - last.len() - tail.len();
                    let body = [head, first, &repeated.repeat(room / repeated.len()), last, tail].concat();
                    let (status, answer) = send(&api, &method, &path, body.into_bytes()).await;
                    let what = format!("{method} {path} with {head}{first}{repeated}…");
                    // Some bodies are valid changes that change nothing, and a busy node may not get to them in time.
                    assert!(matches!(status, 400..500 | 503 | 504), "{what}: {status} {answer}");
                    assert!(answer.len() <= ANSWER_BYTES_MAX, "{what}: an answer of {} bytes", answer.len());
                    let growth = peak_resident_bytes(pid).saturating_sub(before);
                    assert!(growth <= GROWTH_BYTES_MAX, "{what}: memory grew by {growth} bytes");
                    bodies += 1;
                }
            }
        }
    }
    println!("{bodies} bodies: memory grew by {} bytes at most", peak_resident_bytes(pid).saturating_sub(before));
    assert!(bodies > 500, "{bodies} bodies");
}
