//! Tests of the settings: the example file documents all of them, sources override each other, and errors name the
//! setting.

use std::{fs, path::Path, time::Duration};

use onceward_dispatch::{DispatchConfig, TransportConfig};
use onceward_settings::{SettingOverride, Settings, SettingsSources, TokenExpiry, effective_toml, load};

const EXAMPLE: &str = include_str!("../../../../cluster/onceward.example.toml");

fn from_file(text: &str) -> Result<Settings, String> {
    from(text, &[], &[])
}

fn from(text: &str, environment: &[(&str, &str)], overrides: &[(&str, &str)]) -> Result<Settings, String> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    fs::write(&file, text).unwrap();
    load(&SettingsSources {
        file: Some(file),
        environment: environment.iter().map(|(name, value)| (name.to_string(), value.into())).collect(),
        overrides: overrides
            .iter()
            .map(|(name, value)| SettingOverride { name: name.to_string(), value: value.to_string() })
            .collect(),
    })
    .map_err(|error| error.to_string())
}

/// Returns the example file with all its commented-out settings enabled.
fn uncommented() -> String {
    let is_setting = |line: &str| {
        let name = line.split([' ', '=']).next().unwrap_or_default();
        line.starts_with("[[")
            || (line.contains(" = ")
                && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_'))
    };
    let lines = EXAMPLE.lines().map(|line| line.strip_prefix("# ").filter(|rest| is_setting(rest)).unwrap_or(line));
    lines.collect::<Vec<_>>().join("\n")
}

#[test]
fn example_file_has_the_default_values() {
    let example = from_file(EXAMPLE).expect("the example is valid");
    assert_eq!(effective_toml(&example), effective_toml(&Settings::default()));
}

#[test]
fn example_file_documents_exactly_the_existing_settings() {
    let table: toml::Table = uncommented().parse().expect("the example is TOML with everything switched on");
    for declared in Settings::setting_declarations() {
        let mut value = Some(&toml::Value::Table(table.clone())).cloned();
        for name in declared.name.split('.') {
            value = match value {
                Some(toml::Value::Table(table)) => table.get(name).cloned(),
                Some(toml::Value::Array(elements)) => elements[0].get(name).cloned(),
                _ => None,
            };
        }
        assert!(value.is_some(), "{} is not in the example", declared.name);
    }
    // Some settings exclude each other. The error must be about that, and not about unknown settings.
    let faults = from_file(&uncommented()).expect_err("secret and secret_file are both set");
    assert!(!faults.contains("is not a setting"), "{faults}");
}

#[test]
fn local_cluster_settings_are_valid_and_consistent() {
    let written = tempfile::tempdir().unwrap();
    onceward_cli::local::write(written.path(), 5, 4001).expect("written");
    for (directory, nodes) in [(Path::new("../../cluster/local"), 3), (written.path(), 5)] {
        for number in 1..=nodes {
            let file = Some(directory.join(format!("node-{number}.toml")));
            let settings = load(&SettingsSources { file, ..SettingsSources::default() }).expect("valid");
            let own = &settings.nodes()[number - 1];
            assert_eq!(settings.node.id, number as u16);
            assert_eq!(own.http_address, settings.http.listen.to_string());
            assert_eq!(own.peer_address, settings.peers.listen.to_string());
        }
    }
}

#[test]
fn environment_overrides_the_file_and_the_command_line_overrides_both() {
    let file = "[http]\nmax_in_flight = 1\nmax_headers = 17\nmax_connections = 2";
    let environment = [("ONCEWARD_HTTP__MAX_IN_FLIGHT", "3"), ("ONCEWARD_HTTP__MAX_HEADERS", "18"), ("HOME", "/")];
    let settings = from(file, &environment, &[("http.max_in_flight", "4"), ("http.reset_format", "delta")]).unwrap();
    assert_eq!((settings.http.max_connections, settings.http.max_headers, settings.http.max_in_flight), (2, 18, 4));
    assert_eq!(settings.http.reset_format.as_str(), "delta");
}

#[test]
fn listening_on_ipv4_or_ipv6_loopback_needs_no_tokens() {
    for listen in ["127.0.0.1:4001", "127.9.9.9:4001", "[::1]:4001"] {
        from("", &[], &[("http.listen", listen)]).expect(listen);
    }
}

#[test]
fn list_settings_can_be_overridden_with_inline_toml() {
    let nodes = r#"[{id = 7, http_address = "a:1", peer_address = "b:2"}]"#;
    let settings = from("", &[], &[("cluster.nodes", nodes), ("node.id", "7")]).unwrap();
    assert_eq!(settings.nodes()[0].peer_address, "b:2");
}

#[test]
fn node_without_a_node_list_is_a_single_node_cluster() {
    let settings = from_file("[http]\nlisten = \"127.0.0.1:9\"").unwrap();
    assert_eq!(settings.nodes().len(), 1);
    assert_eq!(settings.nodes()[0].http_address, "127.0.0.1:9");
}

/// Invalid settings files, each with the texts that its error must contain.
const REFUSED: &[(&str, &[&str])] = &[
    ("[http]\nlisen = \"127.0.0.1:1\"", &["http.lisen is not a setting", "did you mean http.listen?"]),
    ("[htttp]", &["htttp is not a setting", "did you mean http?"]),
    ("[http.tls]\nzzzzzzzz = 1", &["http.tls.zzzzzzzz is not a setting", "cert", "key"]),
    ("node = 3", &["node must be a table"]),
    ("[node]\nid = \"one\"", &["node.id must be an integer", "\"one\""]),
    ("[node]\nid = 0", &["node.id must be from 1 to 65535, not 0"]),
    ("[node]\nid = -1", &["node.id must be an integer from 0 to 65535, not -1"]),
    ("[node]\nid = 70000", &["node.id must be an integer from 0 to 65535, not 70000"]),
    ("[cluster]\ndata_shards = 65", &["cluster.data_shards must be from 1 to 64, not 65"]),
    ("[http]\nlisten = \"localhost\"", &["http.listen must be an address like 127.0.0.1:4001"]),
    ("[http]\nmax_buffered_bytes = 1", &["http.max_buffered_bytes must be from 4194304 to 1073741824, not 1"]),
    ("[http]\nmax_body_bytes = 1", &["http.max_body_bytes must be from 16384 to 4194304, not 1"]),
    ("[http]\nreset_format = \"iso\"", &["http.reset_format must be \"unix\" or \"delta\", not \"iso\""]),
    ("[log]\nlevel = 3", &["log.level must be", "\"warn\""]),
    ("[http]\nlisten = \"0.0.0.0:1\"", &["without tokens a node serves loopback only", "[[auth.tokens]]"]),
    ("[http.tls]\ncert = \"a\"", &["http.tls.cert and http.tls.key go together"]),
    ("[raft]\nheartbeat_ms = 300", &["raft.election_min_ms 500 must be at least twice raft.heartbeat_ms 300"]),
    ("[raft]\nelection_max_ms = 500", &["raft.election_max_ms 500 must be greater than raft.election_min_ms 500"]),
    ("[peers]\nsecurity = \"mtls\"", &["peers.cert is missing", "peers.key is missing", "peers.ca is missing"]),
    ("[peers]\nsecret = \"short\"", &["peers.secret must be 16 to 1024 bytes long, not 5"]),
    ("[peers]\nsecret_file = \"/nowhere/at all\"", &["peers.secret_file: /nowhere/at all"]),
    (
        "[node]\nid = 4\n[cluster]\nnodes = [{id = 1, http_address = \"a:1\", peer_address = \"a:2\"}]",
        &["node.id 4 is not among cluster.nodes"],
    ),
    (
        "[cluster]\nnodes = [{id = 1, http_address = \"a\", peer_address = \"a:0\"}, {id = 1, http_address = \"http://a:1\", peer_address = \"a:1\"}]",
        &[
            "must be 1, 3 or 5 nodes, not 2",
            "cluster.nodes[0].http_address must be host:port",
            "cluster.nodes[0].peer_address must be",
            "cluster.nodes[1].id 1 appears twice",
            "cluster.nodes[1].http_address must be",
            "peers.secret or peers.secret_file is missing",
        ],
    ),
    ("[webhooks]\nretry_schedule_ms = 5", &["webhooks.retry_schedule_ms must be a list"]),
    ("[webhooks]\nretry_schedule_ms = [5, \"x\"]", &["webhooks.retry_schedule_ms[1] must be a non-negative integer"]),
    (
        "[webhooks]\nretry_schedule_ms = [1, 0, 604800001]",
        &["webhooks.retry_schedule_ms[1] must be from 1 to 604800000, not 0", "webhooks.retry_schedule_ms[2] must be"],
    ),
    (
        "[webhooks]\nretry_schedule_ms = [1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1]",
        &["webhooks.retry_schedule_ms must have at most 32 pauses, not 33"],
    ),
    (
        "[portal]\norigins = [\"https://*.example.com\", \"https://a.example/app\", \"https://a;b\"]",
        &["portal.origins[0] must be like", "portal.origins[1] must be like", "portal.origins[2] must be like"],
    ),
    (
        "[portal]\norigins = [\"https://a.example\"]\n[webhooks]\nportal_url = \"http://b.example\"",
        &["portal.origins needs an https webhooks.portal_url"],
    ),
    (
        "[portal]\nname = \" \"\ncolor = \"red;}\"\nback_url = \"javascript:alert(1)\"",
        &["portal.name must have 1 to 64", "portal.color must be # and six", "portal.back_url must be like"],
    ),
    ("[portal]\nlogo = \"/nowhere/logo.svg\"", &["portal.logo can't be read from /nowhere/logo.svg"]),
    ("[webhooks]\nheader_prefixes = []", &["webhooks.header_prefixes must have 1 to 4 entries, not 0"]),
    (
        "[webhooks]\nheader_prefixes = [\"a\", \"A b\"]",
        &["webhooks.header_prefixes[1] must have 1 to 32 small letters"],
    ),
    (
        "[webhooks]\nallow_private = [\"localhost\", 8, \"10.0.0.0/33\"]",
        &[
            "webhooks.allow_private[0] must be an address, or a range like \"10.1.0.0/16\", not \"localhost\"",
            "webhooks.allow_private[1] must be",
            "webhooks.allow_private[2] must be",
        ],
    ),
    ("[webhooks]\ntimeout_ms = 99", &["webhooks.timeout_ms must be from 100 to 120000, not 99"]),
    ("[webhooks]\nretention_days = 0", &["webhooks.retention_days must be from 1 to 3650, not 0"]),
    (
        "[[auth.tokens]]",
        &[
            "auth.tokens[0].name is missing",
            "auth.tokens[0].rights is missing: a list of \"limits\", \"keys\", \"publish\", \"webhooks\", \"policies\", \"gates\", \"cluster\", \"metrics\", \"backups\", \"diff\", \"support\"; or auth.tokens[0].role, which is \"admin\", \"service\"",
            "auth.tokens[0] has no secret: set one of secret, secret_file and secret_sha256",
        ],
    ),
    (
        "auth.tokens = [{name = \"a\", role = \"admin\", secret = \"seven-7\"}]",
        &["auth.tokens[0].secret must be 8 to 1024 bytes long, not 7"],
    ),
    ("node.max_format = 8", &["node.max_format must be from 9 to 10, not 8"]),
    ("peers.accepted_secret = \"short\"", &["peers.accepted_secret must be 16 to 1024 bytes long, not 5"]),
    (
        "auth.tokens = [{name = \"a\", role = \"admin\", secret = \"it has some spaces\"}]",
        &["auth.tokens[0].secret must be visible ASCII"],
    ),
    (
        "auth.tokens = [{name = \"a\", role = \"admin\", secret_sha256 = \"0123\"}]",
        &["auth.tokens[0].secret_sha256 must be 64 hex digits"],
    ),
    (
        "auth.tokens = [{name = \"a\", role = \"service\", account = \"\", secret = \"0123456789abcdef\"}]",
        &["auth.tokens[0].account must be 1 to 255 bytes long, not 0"],
    ),
    (
        "auth.tokens = [{name = \"a\", role = \"admin\", account = \"x\", secret = \"0123456789abcdef\"}]",
        &[
            "auth.tokens[0].account: a token for one account never has the rights \"policies\", \"gates\", \"cluster\"",
            "it may have \"limits\", \"keys\", \"publish\", \"webhooks\", \"metrics\"",
        ],
    ),
    (
        "auth.tokens = [{name = \"a\", role = \"root\"}]",
        &["auth.tokens[0].role must be \"admin\" or \"service\" or \"metrics\", not \"root\""],
    ),
    (
        "auth.tokens = [{name = \"a\", role = \"admin\", rights = [\"keys\"]}]",
        &["rights and auth.tokens[0].role are both set"],
    ),
    (
        "auth.tokens = [{name = \"a\", rights = []}]",
        &["auth.tokens[0].rights is empty; expected at least one of \"limits\""],
    ),
    (
        "auth.tokens = [{name = \"a\", rights = [\"key\"]}]",
        &["auth.tokens[0].rights[0] must be \"limits\" or \"keys\"", "not \"key\""],
    ),
    (
        "auth.tokens = [{name = \"a\", rights = [\"keys\"], expires_at = 2027-01-01}]",
        &["auth.tokens[0].expires_at must be an instant like 2027-01-31T00:00:00Z, not 2027-01-01"],
    ),
    (
        "auth.tokens = [{name = \"a\", rol = 1}]",
        &["auth.tokens[0].rol is not a setting", "did you mean auth.tokens[0].role?"],
    ),
    // The same secret twice, once given as its hash.
    (
        "[[auth.tokens]]\nname = \"a\"\nrole = \"admin\"\nsecret = \"0123456789abcdef\"\n[[auth.tokens]]\nname = \"b\"\nrole = \"service\"\nsecret_sha256 = \"9f9f5111f7b27a781f1f1ddde5ebc2dd2b796bfc7365c9c28b548e564176929f\"",
        &["auth.tokens[1].secret is the same as another token's"],
    ),
    ("backup.to = \"gs://bucket\"", &["backup.to must be a directory, or like \"s3://bucket/prefix\""]),
    ("backup.to = \"s3://\"", &["backup.to must be a directory"]),
    ("node.data_dir = \"data\"\nbackup.to = \"./data/backups\"", &["backup.to is inside node.data_dir"]),
    ("backup.keep = 0", &["backup.keep must be from 1 to 10000, not 0"]),
    ("backup.s3_endpoint = \"minio:9000\"", &["backup.s3_endpoint must be a URL"]),
    ("[http]\nlisten = ", &["line 2"]),
    ("[node]\ndata_dir = \"\"", &["node.data_dir is empty"]),
    (
        "cluster.nodes = [{id = 1, http_address = \"::1:4001\", peer_address = \"[::1]:4101\"}]",
        &["cluster.nodes[0].http_address must be host:port, not \"::1:4001\""],
    ),
    ("http.listen = \"[::]:4001\"", &["without tokens a node serves loopback only"]),
    ("http.listen = \"[::ffff:192.0.2.1]:4001\"", &["without tokens a node serves loopback only"]),
];

#[test]
fn errors_name_the_invalid_setting_and_its_allowed_values() {
    for (file, says) in REFUSED {
        let error = from_file(file).err().unwrap_or_else(|| panic!("{file}: accepted"));
        for part in *says {
            assert!(error.contains(part), "{file}\nshould say: {part}\nsays: {error}");
        }
    }
}

#[test]
fn webhook_settings_map_to_the_dispatch_config_and_share_its_defaults() {
    let standard = Settings::default().webhooks.dispatch_config(TransportConfig::default());
    assert_eq!(format!("{standard:?}"), format!("{:?}", DispatchConfig::default()));
    let file = "[webhooks]\nretry_schedule_ms = [1, 2000]\nallow_private = [\"127.0.0.0/8\"]\nhttps_only = true";
    let set = from_file(file).unwrap().webhooks.dispatch_config(TransportConfig::default());
    assert_eq!(set.schedule, [Duration::from_millis(1), Duration::from_secs(2)]);
    let ranges = set.guard.allow.iter().map(ToString::to_string);
    assert_eq!((ranges.collect::<Vec<_>>(), set.guard.https_only), (vec!["127.0.0.0/8".to_owned()], true));
}

#[test]
fn all_settings_errors_are_reported_together() {
    let error = from_file("[http]\nlisen = 1\nmax_headers = 1\n[log]\nlevel = \"loud\"").unwrap_err();
    assert_eq!(error.lines().count(), 3, "{error}");
}

#[test]
fn misspelt_variables_and_overrides_are_rejected_but_unrelated_ones_are_ignored() {
    let error = from("", &[("ONCEWARD_HTTP__LISEN", "127.0.0.1:1")], &[]).unwrap_err();
    assert!(error.contains("http.lisen is not a setting; did you mean http.listen?"), "{error}");
    let error = from("", &[("ONCEWARD_HTTP_LISTEN", "127.0.0.1:1")], &[]).unwrap_err();
    assert!(error.contains("did you mean ONCEWARD_HTTP__LISTEN?"), "{error}");
    let error = from("", &[], &[("http", "1")]).unwrap_err();
    assert!(error.contains("http is not a setting"), "{error}");
    let error = from("", &[], &[("node.id", "one\nid = 1")]).unwrap_err();
    assert!(error.contains("node.id must be an integer"), "{error}");
    let raw = std::os::unix::ffi::OsStringExt::from_vec(b"\xff".to_vec());
    let environment = vec![("ONCEWARD_PEERS__SECRET".to_owned(), raw)];
    let error = load(&SettingsSources { environment, ..SettingsSources::default() }).unwrap_err().to_string();
    assert!(error.contains("ONCEWARD_PEERS__SECRET is not UTF-8"), "{error}");
    // Container platforms set variables like these for a service named `onceward`.
    from("", &[("ONCEWARD_PORT_4001_TCP", "tcp://10.0.0.1:4001"), ("ONCEWARD_SERVICE_HOST", "10.0.0.1")], &[]).unwrap();
}

#[test]
fn token_expiry_can_be_a_string_or_a_toml_datetime() {
    for at in ["2027-01-31T00:00:00Z", "2027-01-31 01:00:00+01:00", "\"2027-01-31T00:00:00Z\""] {
        let token = "name = \"a\", role = \"service\", secret = \"0123456789abcdef\"";
        let settings = from_file(&format!("auth.tokens = [{{{token}, expires_at = {at}}}]")).unwrap();
        assert_eq!(
            settings.auth.tokens[0].expires_at.unwrap(),
            TokenExpiry::parse(at.trim_matches('"')).unwrap(),
            "{at}"
        );
    }
}

#[test]
fn secrets_are_read_from_files_and_never_shown() {
    let dir = tempfile::tempdir().unwrap();
    let secret_file = dir.path().join("token");
    fs::write(&secret_file, "from-a-file-0123\n").unwrap();
    let file = format!(
        "[peers]\nsecret = \"in-the-config-0123\"\n[[auth.tokens]]\nname = \"a\"\nrole = \"admin\"\nsecret_file = {:?}",
        secret_file.to_str().unwrap()
    );
    let settings = from_file(&file).unwrap();
    assert_eq!(settings.auth.tokens[0].secret.as_ref().unwrap().reveal(), "from-a-file-0123");
    for shown in [effective_toml(&settings), format!("{settings:?}")] {
        assert!(!shown.contains("0123"), "{shown}");
        assert!(shown.contains("(hidden)"), "{shown}");
    }
    // Errors don't quote an invalid value in a secret's field either.
    for file in [
        "[[auth.tokens]]\nsecret_sha256 = \"12345678901234567\"",
        "[peers]\nsecret = 12345678901234567",
        "[[auth.tokens]]\nsecret = [\"12345678901234567\"]",
        "[peers]\nsecret = 12345678901234567 x",
    ] {
        let error = from_file(file).unwrap_err();
        assert!(!error.contains("12345678901234567"), "{error}");
    }
}

/// Returns `text` as editors on Windows save it: in UTF-8, UTF-16LE and UTF-16BE, each with a byte order mark.
fn with_byte_order_marks(text: &str) -> [Vec<u8>; 3] {
    let text = format!("\u{feff}{text}\r\n");
    let [little, big] = [u16::to_le_bytes, u16::to_be_bytes].map(|bytes| text.encode_utf16().flat_map(bytes).collect());
    [text.into_bytes(), little, big]
}

#[test]
fn settings_and_token_files_are_read_in_utf_8_and_utf_16() {
    let dir = tempfile::tempdir().unwrap();
    let (file, token_file) = (dir.path().join("node.toml"), dir.path().join("token"));
    let text = format!("auth.tokens = [{{name = 'ä', role = 'admin', secret_file = {token_file:?}}}]");
    let sources = SettingsSources { file: Some(file.clone()), ..SettingsSources::default() };
    for (text, secret) in with_byte_order_marks(&text).into_iter().zip(with_byte_order_marks("0123456789abcdef")) {
        fs::write(&file, text).unwrap();
        fs::write(&token_file, secret).unwrap();
        let token = &load(&sources).unwrap().auth.tokens[0];
        assert_eq!((token.name.as_str(), token.secret.as_ref().unwrap().reveal()), ("ä", "0123456789abcdef"));
    }
    fs::write(&token_file, b"0123456789abcdef\xff").unwrap();
    let error = load(&sources).unwrap_err().to_string();
    assert!(error.contains("auth.tokens[0].secret_file") && error.contains("UTF-8"), "{error}");
}

#[test]
fn utf_8_byte_order_mark_stays_part_of_a_peer_secret_or_an_encryption_key() {
    let (file, secret) = (tempfile::NamedTempFile::new().unwrap(), "0123456789abcdef".repeat(2));
    let path = file.path();
    let text = format!(
        "peers = {{secret_file = {path:?}, accepted_secret_file = {path:?}}}\n\
         webhooks.keys = [{{id = 1, secret_file = {path:?}}}]"
    );
    for (bytes, prefix) in with_byte_order_marks(&secret).into_iter().zip(["\u{feff}", "", ""]) {
        fs::write(path, bytes).unwrap();
        let Settings { peers, webhooks, .. } = from_file(&text).unwrap();
        for read in [&peers.secret, &peers.accepted_secret, &webhooks.keys[0].secret] {
            assert_eq!(read.as_ref().unwrap().reveal(), format!("{prefix}{secret}"));
        }
    }
}
