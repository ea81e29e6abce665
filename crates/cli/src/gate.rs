//! `onceward gate`: manages gates, the reverse proxies in front of the user's APIs.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::{Args, Subcommand};
use hyper::{Method, Uri};
use onceward_yaml::YamlNode;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::{
    EXIT_NO,
    client::{ApiRequest, ApiResponse},
    error::CliError,
    inbox, input,
    output::{OutputFormat, ReadOptions, format_key_value_pairs, format_table, format_warnings, join_non_empty, print},
    target::ClusterOptions,
};

const NOT_FOUND_ADVICE: &str = "`onceward gate list` shows all gates.";
const PENDING_NODES_NOTICE: &str = "some nodes can't be reached, and learn of it later";

#[derive(Subcommand)]
pub enum GateCommand {
    /// Lists all gates.
    List {
        #[command(flatten)]
        reading: ReadOptions,
        #[command(flatten)]
        target: ClusterOptions,
    },
    /// Shows a gate with its routes. With --json, it prints what `put` reads.
    Get {
        name: String,
        #[command(flatten)]
        reading: ReadOptions,
        #[command(flatten)]
        target: ClusterOptions,
    },
    /// Creates or replaces a gate.
    Put {
        name: String,
        /// The gate in YAML or JSON, like {"upstream": "http://127.0.0.1:8080", "routes": [{"path": "/**"}]}. - is the
        /// standard input.
        #[arg(default_value = "-")]
        file: PathBuf,
        /// Stores it even if that probably loses events or bills wrongly.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        format: OutputFormat,
        #[command(flatten)]
        target: ClusterOptions,
    },
    /// Deletes a gate, unless events that it has received still wait.
    Delete {
        name: String,
        /// Deletes it even if events wait, and reports how many. Their attempts then fail.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        target: ClusterOptions,
    },
    /// Shows what would happen to a request. It charges no limit and calls only the gate's `identify` URL. The exit
    /// status is 1 if the gate would refuse the request.
    Explain(ExplainArgs),
    /// Prints the account of an API key or a JWT: the key of its limits, and the uid of its application.
    Account {
        name: String,
        /// The credential, as clients send it: for Authorization, with its scheme, like 'Bearer sk-ann'. - is the
        /// standard input, which keeps it out of the shell's history.
        #[arg(default_value = "-")]
        credential: String,
        #[command(flatten)]
        format: OutputFormat,
        #[command(flatten)]
        target: ClusterOptions,
    },
}

#[derive(Args)]
pub struct ExplainArgs {
    name: String,
    /// The path with the query, such as /orders?page=2, or the whole URL.
    path: Uri,
    #[arg(long, short = 'X', default_value = "GET")]
    method: String,
    /// Such as 'x-api-key: ann'. Can be repeated.
    #[arg(long = "header", short = 'H', value_name = "NAME: VALUE", value_parser = parse_header)]
    headers: Vec<(String, String)>,
    /// The request body, if a limit's key uses part of it.
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    body: String,
    /// The address that sends the request.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1")]
    client: String,
    #[command(flatten)]
    reading: ReadOptions,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Deserialize)]
struct GateList {
    gates: Vec<Gate>,
}

#[derive(Deserialize)]
struct Gate {
    name: String,
    upstream: String,
    /// All upstream servers, if the gate has more than one.
    #[serde(default)]
    upstreams: Vec<String>,
    hosts: Vec<String>,
    account: Option<String>,
    jwt: Option<Jwt>,
    cors_origins: Vec<String>,
    key_header: Option<String>,
    refusal: Option<serde_json::Value>,
    routes: Vec<Route>,
    #[serde(default)]
    pending_nodes: Vec<u16>,
    #[serde(default)]
    warnings: Vec<String>,
}

#[derive(Deserialize)]
struct Jwt {
    jwks_url: Option<String>,
}

#[derive(Deserialize)]
struct Route {
    path: String,
    methods: Vec<String>,
    exempt: bool,
    limits: Vec<RouteLimit>,
    idempotency: Option<IdempotencySettings>,
    receive: Option<ReceiveSettings>,
}

#[derive(Deserialize)]
struct ReceiveSettings {
    inbox: String,
}

#[derive(Deserialize)]
struct IdempotencySettings {
    required: bool,
}

#[derive(Deserialize)]
struct RouteLimit {
    policy: String,
    key: String,
    /// The remaining fields: the cost and the options, which are printed by name.
    #[serde(flatten)]
    more: Map<String, Value>,
}

#[derive(Deserialize)]
struct Explanation {
    route: Option<MatchedRoute>,
    account: Option<String>,
    limits: Vec<RouteLimit>,
    /// The status of the response, if the gate would respond itself.
    status: Option<u16>,
    detail: String,
    #[serde(default)]
    warnings: Vec<String>,
}

#[derive(Deserialize)]
struct AccountResponse {
    account: String,
}

#[derive(Deserialize)]
struct MatchedRoute {
    path: String,
}

fn parse_header(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once(':').ok_or("it must be like 'x-api-key: ann'")?;
    Ok((name.trim().to_ascii_lowercase(), value.trim().to_owned()))
}

pub async fn run(command: GateCommand) -> Result<ExitCode, CliError> {
    match command {
        GateCommand::List { reading, target } => {
            reading.fetch_and_print(&target.client()?, ApiRequest::get(&["v1", "gates"]), render_list).await
        }
        GateCommand::Get { name, reading, target } => {
            let text = |response: &ApiResponse| Ok((render_gate(response)?, ExitCode::SUCCESS));
            reading.fetch_and_print(&target.client()?, ApiRequest::get(&["v1", "gates", &name]), text).await
        }
        GateCommand::Put { name, file, force, format, target } => {
            let gate = input::read_document(&file, YamlNode::restore_unquoted_templates)?;
            let api_request =
                ApiRequest::new(Method::PUT, &["v1", "gates", &name], None).query("force", force).with_body(&gate)?;
            let response = target.client()?.send(&api_request).await?;
            format.print(&response, &render_gate(&response)?)?;
            Ok(ExitCode::SUCCESS)
        }
        GateCommand::Delete { name, force, target } => {
            let client = target.client()?;
            let response = client.send(&ApiRequest::delete(&["v1", "gates", &name]).query("force", force)).await?;
            let pending = if require_success(&response)?.status == 202 {
                format!("; {PENDING_NODES_NOTICE}")
            } else {
                String::new()
            };
            print(&format!("deleted the gate {name}{pending}"))?;
            inbox::undelivered_event_notices(&client, &name).await.iter().try_for_each(|line| print(line))?;
            Ok(ExitCode::SUCCESS)
        }
        GateCommand::Explain(args) => explain(args).await,
        GateCommand::Account { name, credential, format, target } => {
            let credential = match credential.as_str() {
                "-" => {
                    input::LineReader::open(Path::new("-"))?.read_to_end()?.trim_end_matches(['\r', '\n']).to_owned()
                }
                _ => credential,
            };
            let api_request = ApiRequest::post(&["v1", "gates", &name, "account"], json!({ "credential": credential }));
            let response = target.client()?.send(&api_request).await?.error_for_status()?;
            format.print(&response, &response.parse::<AccountResponse>()?.account)?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

fn require_success(response: &ApiResponse) -> Result<&ApiResponse, CliError> {
    if response.is_success() {
        Ok(response)
    } else {
        Err(response.to_error().with_advice_for_code("not_found", NOT_FOUND_ADVICE))
    }
}

async fn explain(args: ExplainArgs) -> Result<ExitCode, CliError> {
    let ExplainArgs { name, path, method, headers: given, body, client, reading, target } = args;
    let mut headers: BTreeMap<String, String> = BTreeMap::new();
    for (name, value) in given {
        headers.entry(name).and_modify(|earlier| earlier.push_str(&format!(", {value}"))).or_insert(value);
    }
    if let Some(host) = path.authority() {
        headers.entry("host".to_owned()).or_insert_with(|| host.to_string());
    }
    // A path without a slash parses as a host. Send it as it is, so that the node reports the mistake.
    let path = path.path_and_query().map_or_else(|| path.to_string(), ToString::to_string);
    let request =
        json!({ "method": method.to_uppercase(), "path": path, "headers": headers, "body": body, "client": client });
    reading
        .fetch_and_print(
            &target.client()?,
            ApiRequest::post(&["v1", "gates", &name, "explain"], request),
            render_explanation,
        )
        .await
}

fn render_explanation(response: &ApiResponse) -> Result<(String, ExitCode), CliError> {
    let said: Explanation = require_success(response)?.parse()?;
    let outcome = said.status.map(|status| format!("{status}: ")).unwrap_or_default() + &said.detail;
    let text = format_key_value_pairs([
        ("route", said.route.map(|route| route.path)),
        ("account", said.account),
        ("limits", join_non_empty(said.limits.iter().map(RouteLimit::text), "; ")),
        ("outcome", Some(outcome)),
    ]);
    let is_refused = said.status.is_some_and(|status| status >= 400);
    Ok((text + &format_warnings(&said.warnings), if is_refused { ExitCode::from(EXIT_NO) } else { ExitCode::SUCCESS }))
}

fn render_list(response: &ApiResponse) -> Result<(String, ExitCode), CliError> {
    let GateList { gates } = require_success(response)?.parse()?;
    if gates.is_empty() {
        return Ok((
            "there are no gates yet. Create one: onceward gate put shop gate.json".to_owned(),
            ExitCode::SUCCESS,
        ));
    }
    let rows = gates.iter().map(|gate| {
        [
            gate.name.clone(),
            gate.hosts.join(", "),
            gate.format_upstreams(),
            gate.routes.len().to_string(),
            gate.warnings.len().to_string(),
        ]
    });
    Ok((format_table(["NAME", "HOSTS", "UPSTREAM", "ROUTES", "WARNINGS"], rows), ExitCode::SUCCESS))
}

fn render_gate(response: &ApiResponse) -> Result<String, CliError> {
    let gate: Gate = require_success(response)?.parse()?;
    let servers = gate.format_upstreams();
    let head = format_key_value_pairs([
        ("gate", Some(gate.name)),
        ("hosts", join_non_empty(gate.hosts, ", ")),
        ("upstream", Some(servers)),
        ("account", gate.account),
        ("jwt keys", gate.jwt.map(|jwt| jwt.jwks_url.unwrap_or_else(|| "given in the gate".to_owned()))),
        ("origins", join_non_empty(gate.cors_origins, ", ")),
        ("key header", gate.key_header),
        ("refusal", gate.refusal.map(|template| template.to_string())),
        ("pending", (!gate.pending_nodes.is_empty()).then(|| PENDING_NODES_NOTICE.to_owned())),
    ]);
    let routes = gate.routes.into_iter().flat_map(|route| {
        let methods = join_non_empty(route.methods, ", ").unwrap_or_else(|| "all".to_owned());
        let idempotency = route.idempotency.map_or("–", |keys| if keys.required { "required" } else { "optional" });
        let none = match route.receive {
            Some(ReceiveSettings { inbox }) => format!("receives into the inbox {inbox}"),
            None => if route.exempt { "exempt" } else { "–" }.to_owned(),
        };
        let mut limits = route.limits.into_iter().map(|limit| limit.text());
        let first = [route.path, methods, idempotency.to_owned(), limits.next().unwrap_or(none)];
        [first].into_iter().chain(limits.map(|limit| [String::new(), String::new(), String::new(), limit]))
    });
    let routes = format_table(["PATH", "METHODS", "IDEMPOTENCY KEY", "LIMITS"], routes);
    Ok(format!("{head}\n{routes}\n{}", format_warnings(&gate.warnings)))
}

impl Gate {
    fn format_upstreams(&self) -> String {
        join_non_empty(&self.upstreams, ", ").unwrap_or_else(|| self.upstream.clone())
    }
}

impl RouteLimit {
    /// Formats the limit like `tokens for {account}, cost 4000, settle openai`.
    fn text(&self) -> String {
        let more = self.more.iter().filter(|(name, value)| (name.as_str(), value.as_u64()) != ("cost", Some(1)));
        let more = more.map(|(name, value)| match value {
            Value::String(text) => format!(", {name} {text}"),
            Value::Bool(true) if name == "guessed" => ", by a guess".to_owned(),
            _ => format!(", {name} {value}"),
        });
        format!("{} for {}{}", self.policy, self.key, more.collect::<String>())
    }
}
