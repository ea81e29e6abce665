//! Tests of `onceward dev`, and of the commands that discover its nodes automatically.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpStream,
    path::PathBuf,
    process::{Child, ChildStdout, Command, Output, Stdio},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use onceward_tests::{client::ApiClient, loopback::rerun_in_namespace, node::binary, prerequisites::skip};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use tempfile::TempDir;

/// The timeout for anything that these tests wait for.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A simulated user with a home directory, which also holds their temporary files.
struct User {
    home: TempDir,
    token: Option<&'static str>,
}

/// A running `onceward dev`.
struct DevProcess {
    process: Child,
    output: BufReader<ChildStdout>,
    /// The output that it printed until it was ready.
    welcome: String,
}

impl User {
    fn new() -> User {
        User { home: tempfile::tempdir().unwrap(), token: None }
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(binary());
        command.args(args).env_clear().env("HOME", self.home.path()).env("TMPDIR", self.home.path());
        // A setting for another node must not reach those of `onceward dev`.
        command.env("ONCEWARD_NODE__DATA_DIR", self.home.path().join("other"));
        command.envs(self.token.map(|token| ("ONCEWARD_TOKEN", token)));
        command
    }

    /// Runs a command that must exit by itself. `onceward dev` keeps running if it fails to notice a mistake.
    fn run(&self, args: &[&str]) -> Output {
        let process = self.command(args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let (pid, (sender, ended)) = (Pid::from_child(&process), mpsc::channel());
        thread::spawn(move || sender.send(process.wait_with_output().unwrap()));
        ended.recv_timeout(WAIT_MAX).unwrap_or_else(|_| {
            kill_process(pid, Signal::KILL).unwrap();
            panic!("{args:?} did not end");
        })
    }

    /// Runs a command and returns its exit status and everything that it prints.
    fn run_with_output(&self, args: &[&str]) -> (i32, String) {
        let Output { status, stdout, stderr } = self.run(args);
        (status.code().unwrap(), String::from_utf8([stdout, stderr].concat()).unwrap())
    }

    fn dev(&self, args: &[&str]) -> DevProcess {
        DevProcess::start(&mut self.command(&[&["dev"], args].concat()))
    }

    fn temporary_data(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.home.path()).unwrap().map(|entry| entry.unwrap().path());
        entries.filter(|path| path.file_name().unwrap().to_str().unwrap().starts_with("onceward-dev-")).collect()
    }
}

impl DevProcess {
    fn start(command: &mut Command) -> DevProcess {
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        let mut dev = DevProcess { process, output, welcome: String::new() };
        dev.welcome = dev.read_until("Ctrl-C");
        dev
    }

    /// Reads the output up to the first line that starts with `beginning`.
    fn read_until(&mut self, beginning: &str) -> String {
        let mut text = String::new();
        loop {
            let start = text.len();
            assert_ne!(self.output.read_line(&mut text).unwrap(), 0, "no line begins with {beginning:?}:\n{text}");
            if text[start..].starts_with(beginning) {
                return text;
            }
        }
    }

    /// Returns the process ids of its nodes.
    fn nodes(&self) -> Vec<Pid> {
        let own = self.process.id().to_string();
        let children = fs::read_dir("/proc").unwrap().filter_map(|entry| {
            let pid: i32 = entry.unwrap().file_name().to_str()?.parse().ok()?;
            let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
            // The name is in parentheses and may contain anything. The state and the parent follow it.
            let parent = stat.rsplit_once(") ")?.1.split(' ').nth(1)?;
            (parent == own).then(|| Pid::from_raw(pid))?
        });
        children.collect()
    }

    fn stop(mut self) {
        self.signal(Signal::TERM);
        assert_eq!(self.process.wait().unwrap().code(), Some(0));
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
    }
}

impl Drop for DevProcess {
    fn drop(&mut self) {
        // Its nodes stop together with it.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn wait_for(what: &str, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < WAIT_MAX, "{what}: this did not happen");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn dev_starts_a_usable_cluster_and_cleans_up_when_stopped() {
    let user = User::new();
    let (status, text) = user.run_with_output(&["policy", "list", "--url", "127.0.0.1:1"]);
    assert_eq!(status, 3);
    assert!(text.contains("no node answers") && text.contains("`onceward dev`"), "{text}");

    let mut dev = user.dev(&[]);
    assert!(dev.welcome.starts_with("3 nodes are ready"), "{}", dev.welcome);
    let is_debug = binary().parent().unwrap().ends_with("debug");
    assert_eq!(dev.welcome.contains("not for benchmarks or production"), is_debug, "{}", dev.welcome);
    let first_node = dev.welcome.split_whitespace().find(|word| word.starts_with("http://")).unwrap();
    assert_eq!(dev.welcome.lines().nth(2).unwrap().trim(), format!("Open the console:  {first_node}/console"));
    let (status, text) = user.run_with_output(&["status"]);
    assert!(status == 0 && text.starts_with("3 of 3 nodes are up"), "{text}");
    assert!(!text.contains("backed up"), "{text}");
    assert!(user.run_with_output(&["policy", "list"]).1.contains("onceward policy set"));
    let (status, text) = user.run_with_output(&["limit", "check", "api", "alice"]);
    assert!(status == 3 && text.contains("onceward policy set api 10/min"), "{text}");
    assert_eq!(user.run_with_output(&["policy", "set", "api", "10/min", "--burst", "2"]).0, 0);
    let checks = [0, 1, 2].map(|_| user.run_with_output(&["limit", "check", "api", "alice"]));
    assert_eq!(checks.each_ref().map(|(status, _)| *status), [0, 0, 1]);
    assert!(checks[2].1.starts_with("refused: 0 of 2 left, allowed again in"), "{}", checks[2].1);
    let peeked = user.run(&["limit", "peek", "api", "alice", "--json"]);
    let peeked: serde_json::Value = serde_json::from_slice(&peeked.stdout).unwrap();
    assert_eq!(peeked["results"][0]["limit"], 2);

    // The shell sends the signal to all processes of the command. The nodes must not stop before their turn.
    let nodes = dev.nodes();
    assert_eq!((nodes.len(), user.temporary_data().len()), (3, 1));
    dev.signal(Signal::INT);
    assert_eq!(dev.process.wait().unwrap().code(), Some(0));
    assert!(nodes.iter().all(|pid| test_kill_process(*pid).is_err()), "a node still runs");
    assert_eq!(user.temporary_data(), Vec::<PathBuf>::new());
}

#[test]
fn dev_applies_its_file_before_announcing_readiness_and_exits_if_the_file_is_invalid() {
    let user = User::new();
    let file = user.home.path().join("onceward.yaml");
    let args = ["dev", "--nodes", "1", "--apply", file.to_str().unwrap()];
    fs::write(&file, "policies:\n  api: {rate: often}").unwrap();
    let (status, said) = user.run_with_output(&args);
    assert!(status == 3 && said.contains("onceward.yaml:2: policies.api.rate"), "{said}");
    assert_eq!(user.temporary_data(), [] as [PathBuf; 0]);
    fs::write(&file, "policies:\n  api: {rate: 1/s}").unwrap();
    let dev = user.dev(&args[1..]);
    assert!(dev.welcome.starts_with("1 node is ready"), "programs read the first line: {}", dev.welcome);
    assert_eq!(user.run_with_output(&["diff", "-f", args[4]]).0, 0);
}

#[test]
fn dev_passes_settings_to_its_nodes_or_explains_why_it_cannot() {
    let mut user = User::new();
    user.token = Some("a-chosen-token");
    let (data, file) = (user.home.path().join("data"), user.home.path().join("onceward.yaml"));
    fs::write(&file, "policies:\n  api: {rate: 1/s}").unwrap();
    let tokens = r#"--set=auth.tokens=[{ name = "ann", role = "admin", secret = "a-chosen-token" }]"#;
    let args = ["--nodes", "1", "--port", "5021", "--data", data.to_str().unwrap(), tokens, "--set"];
    let dev = user.dev(&[&args[..], &["cluster.data_shards=2", "--apply", file.to_str().unwrap()]].concat());
    let status: serde_json::Value = serde_json::from_slice(&user.run(&["status", "--json"]).stdout).unwrap();
    assert_eq!(status["shards"].as_array().unwrap().len(), 3);
    assert_eq!(user.run_with_output(&["policy", "list", "--token", "another-token"]).0, 3);
    dev.stop();

    for (more, status, words) in [
        (&["cluster.data_shards=3"][..], 3, "founded with cluster.data_shards=2"),
        (&["webhooks.cb=ca.pem"], 3, "did you mean webhooks.ca?"),
        (&["log.level=info", "--expose"], 3, "ONCEWARD_TOKEN"),
        (&["gates.listen=127.0.0.1:5999"], 2, "--port"),
        (&["node.data_dir=here"], 2, "--data"),
        (&["http.tls.cert=cert.pem"], 2, "onceward start"),
        (&["webhooks.ca"], 2, "KEY=VALUE"),
    ] {
        let said = user.run_with_output(&[&["dev"], &args[..], more].concat());
        assert!(said.0 == status && said.1.contains(words), "{more:?}: {said:?}");
    }
}

#[test]
fn dev_clusters_that_start_at_once_with_port_0_each_get_their_own_ports() {
    let user = User::new();
    let start = || user.dev(&["--nodes", "1", "--port", "0"]);
    let clusters = thread::scope(|scope| [(); 3].map(|()| scope.spawn(start)).map(|thread| thread.join().unwrap()));
    let urls = clusters.each_ref().map(|dev| dev.welcome.lines().next().unwrap().rsplit(' ').next().unwrap());
    for url in urls {
        assert_eq!(user.run_with_output(&["policy", "get", "api", "--url", url]).0, 3);
        assert_eq!(user.run_with_output(&["policy", "set", "api", "5/min", "--url", url]).0, 0);
    }
    clusters.into_iter().for_each(DevProcess::stop);
    let (status, text) = user.run_with_output(&["dev", "--port", "80"]);
    assert!(status == 2 && text.contains("0, or 1024 to 65000"), "{text}");
}

#[test]
fn dev_warns_of_each_ignored_environment_variable_without_printing_its_value() {
    let user = User::new();
    // The command exits after its warnings, because its data directory is a file.
    let warnings = |variables: &[(&str, &str)]| {
        let mut command = user.command(&["dev", "--data", "/dev/null", "--set", "log.level=warn"]);
        let said = String::from_utf8(command.envs(variables.to_vec()).output().unwrap().stderr).unwrap();
        said.lines().filter(|line| line.starts_with("warning")).collect::<Vec<_>>().join("\n")
    };
    let said = warnings(&[("ONCEWARD_WEBHOOKS__PROXY", "s3cret")]);
    assert!(said.contains(r#"--set webhooks.proxy="$ONCEWARD_WEBHOOKS__PROXY""#) && !said.contains("s3cret"), "{said}");
    assert!(said.contains("ONCEWARD_NODE__DATA_DIR") && said.contains("--data"), "{said}");

    let image = include_str!("../../../cluster/package/Containerfile").lines();
    let mut harmless = Vec::from_iter(image.filter_map(|line| line.strip_prefix("ENV ")?.split_once('=')));
    harmless.extend([("ONCEWARD_URL", "127.0.0.1:1"), ("ONCEWARD_LOG__LEVEL", "debug")]);
    assert_eq!(warnings(&harmless), "");
}

#[test]
fn dev_restarts_a_killed_node_and_its_nodes_exit_with_it() {
    let user = User::new();
    let mut dev = user.dev(&["--data", user.home.path().join("data").to_str().unwrap()]);
    let nodes = dev.nodes();
    kill_process(nodes[0], Signal::KILL).unwrap();
    dev.read_until("Node ");
    wait_for("all nodes are up again", || user.run_with_output(&["status"]).0 == 0);
    let nodes = dev.nodes();
    assert_eq!(nodes.len(), 3);
    dev.signal(Signal::KILL);
    wait_for("the nodes stop", || nodes.iter().all(|pid| test_kill_process(*pid).is_err()));
}

#[test]
fn dev_keeps_data_in_a_named_directory_and_rejects_one_of_a_newer_format() {
    let user = User::new();
    let data = user.home.path().join("my data");
    // Other tests take the default ports while this cluster is stopped.
    let args = ["--nodes", "1", "--port", "5001", "--data", data.to_str().unwrap()];
    let dev = user.dev(&args);
    assert_eq!(user.run_with_output(&["policy", "set", "api", "5/min"]).0, 0);
    dev.stop();
    let (status, text) = user.run_with_output(&["dev", "--data", data.to_str().unwrap(), "--nodes", "3"]);
    assert!(status == 3 && text.contains("has 1 node"), "{text}");
    let dev = user.dev(&args[4..]);
    assert!(user.run_with_output(&["policy", "get", "api"]).1.contains("5/min"));
    dev.stop();

    fs::write(data.join("node-1/VERSION"), "9.0.0, format 99\n").unwrap();
    let (status, text) = user.run_with_output(&["dev", "--data", data.to_str().unwrap()]);
    assert!(status == 3 && text.contains("is marked \"9.0.0, format 99\""), "{text}");
}

/// A node that listens on 127.0.0.1 is not reachable at 127.0.0.2, which stands for the address of a container here.
#[tokio::test]
async fn exposed_dev_cluster_listens_on_all_addresses_but_requires_its_token() {
    if rerun_in_namespace() {
        return;
    }
    let mut user = User::new();
    let (data, file) = (user.home.path().join("ann's data"), user.home.path().join("onceward.yaml"));
    fs::write(&file, "policies:\n  api: {rate: 1/s}").unwrap();
    let args = ["--expose", "--data", data.to_str().unwrap(), "--apply", file.to_str().unwrap()];
    let listening = || [4003, 4103, 4203, 4303].map(|port| TcpStream::connect(("127.0.0.2", port)).is_ok());
    let status = async |port: u16, token: &str| {
        let headers = [("host", "container"), ("authorization", &format!("Bearer {token}"))];
        let answer =
            ApiClient::new(format!("http://127.0.0.2:{port}")).send("GET", "/v1/cluster", &headers, Vec::new()).await;
        answer.unwrap().status
    };

    let mut dev = user.dev(&args);
    let token = dev.welcome.split_once("ONCEWARD_TOKEN='").unwrap().1[..32].to_owned();
    assert_eq!(listening(), [true, false, true, true]);
    kill_process(dev.nodes()[0], Signal::KILL).unwrap();
    dev.read_until("Node");
    wait_for("the node is back", || user.run_with_output(&["status"]).0 == 0);
    for port in 4001..=4003 {
        assert_eq!([status(port, &token).await, status(port, "a-guess-of-it").await], [200, 401]);
    }
    let (_, said) = user.run_with_output(&["status", "--url", "127.0.0.2:4001"]);
    assert!(said.contains("ONCEWARD_TOKEN"), "the token went to an address that is not noted: {said}");
    dev.stop();

    let dev = user.dev(&args[1..3]);
    assert_eq!(listening(), [false; 4]);
    dev.stop();
    let dev = user.dev(&args[..3]);
    assert_eq!(status(4001, &token).await, 200);
    dev.stop();

    user.token = Some("short");
    assert!(user.run_with_output(&["dev", "--expose"]).1.contains("ONCEWARD_TOKEN must have 8 or more"));
    user.token = Some("a-chosen-token");
    let dev = user.dev(&args[..3]);
    assert!(!dev.welcome.contains("a-chosen-token"));
    assert_eq!([status(4001, "a-chosen-token").await, status(4001, &token).await], [200, 401]);
    dev.stop();
}

#[test]
fn every_command_has_human_readable_and_json_output() {
    let user = User::new();
    let _dev = user.dev(&["--nodes", "1"]);
    let ok = |args: &[&str]| {
        let (status, text) = user.run_with_output(args);
        assert_eq!(status, 0, "{args:?}: {text}");
        text
    };
    let begun = ok(&["key", "begin", "jobs", "nightly/1"]);
    let token = begun.trim().rsplit(' ').next().unwrap();
    let (status, text) = user.run_with_output(&["key", "begin", "jobs", "nightly/1"]);
    assert_eq!(status, 1, "{text}");
    ok(&["key", "complete", "jobs", "nightly/1", "--fencing-token", token, "--status", "201", "--body", "done\x1b[2J"]);
    let (status, text) = user.run_with_output(&["key", "begin", "jobs", "nightly/1"]);
    assert!(status == 1 && text.contains("status 201") && text.contains("done\\u{1b}[2J"), "{text}");
    assert!(ok(&["key", "list", "jobs", "--state", "completed"]).contains("nightly/1"));
    ok(&["key", "free", "jobs", "nightly/1"]);
    assert_eq!(user.run_with_output(&["key", "get", "jobs", "nightly/1"]).0, 3);

    let (status, text) = user.run_with_output(&["message", "send", "shop", "order.paid"]);
    assert!(status == 3 && text.contains("onceward endpoint add shop"), "{text}");
    assert!(ok(&["endpoint", "add", "shop", "http://127.0.0.1:1/"]).contains("whsec_"));
    assert!(ok(&["endpoint", "list", "shop"]).contains("http://127.0.0.1:1/"));
    ok(&["message", "send", "shop", "order.paid", r#"{"order": 17}"#, "--event-id", "order-17"]);
    assert!(ok(&["message", "list", "shop"]).contains("order-17"));
    wait_for("the attempt is shown", || ok(&["message", "attempts", "shop", "order-17"]).contains("fail"));
    assert!(ok(&["completion", "bash"]).contains("onceward"));

    // `--watch` shows what changed since the last response, and exits when its output is closed.
    ok(&["policy", "set", "api", "1/d", "--burst", "2"]);
    let peek = ["limit", "peek", "api", "alice", "--watch=0.1"];
    let mut watching = user.command(&peek).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(watching.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.by_ref().take(1_000).any(|line| line.contains("2 of 2 left")));
    ok(&["limit", "check", "api", "alice"]);
    assert!(lines.by_ref().take(1_000).any(|line| line.contains("1 of 2 left")));
    drop(lines);
    wait_for("it ends", || watching.try_wait().unwrap().is_some());
}

#[test]
fn killed_nodes_can_stay_down_until_enter_is_pressed() {
    let user = User::new();
    let mut dev = user.dev(&["--no-restart"]);
    let welcome = dev.welcome.clone();
    let lines: Vec<&str> = welcome.lines().filter(|line| line.starts_with("  Node ")).collect();
    assert_eq!(lines.len(), 3, "{welcome}");
    for (line, signal) in lines.into_iter().zip([Signal::KILL, Signal::TERM, Signal::KILL]) {
        let numbers: Vec<i32> = line.split([' ', ',', ':']).filter_map(|word| word.parse().ok()).collect();
        let [node, _, gate_port, pid] = numbers[..] else { panic!("{line}") };
        TcpStream::connect(format!("127.0.0.1:{gate_port}")).unwrap();
        let pid = Pid::from_raw(pid).unwrap();
        assert!(dev.nodes().contains(&pid), "{line}");
        kill_process(pid, signal).unwrap();
        dev.read_until(&format!("Node {node} was killed"));
        assert_eq!(dev.nodes().len() as i32, 3 - node);
    }
    writeln!(dev.process.stdin.as_ref().unwrap()).unwrap();
    dev.read_until("  Node 3");
    wait_for("all nodes are up", || user.run_with_output(&["status"]).1.starts_with("3 of 3 nodes are up"));
    dev.stop();
}

#[test]
fn dev_keeps_running_as_a_background_job_and_reads_enter_once_in_the_foreground() {
    // `wait` also returns if the job is stopped. The first Ctrl-C reaches the shell, and the second one the job.
    let shell = r#"set -m; trap 'kill -9 $!' EXIT; trap fg INT; "$PROGRAM" dev --nodes 1 --no-restart & wait $!"#;
    let (user, mut terminal) = (User::new(), Command::new("script"));
    terminal.args(["--quiet", "--command", shell, "/dev/null"]).env_clear().env("SHELL", "/bin/bash");
    terminal.env("PROGRAM", binary()).env("HOME", user.home.path()).env("TMPDIR", user.home.path());
    if Command::new("script").arg("--version").output().is_err() {
        return skip("a terminal needs the program script of util-linux");
    }
    let mut dev = DevProcess::start(&mut terminal);
    let mut keyboard = dev.process.stdin.take().unwrap();
    let pid = dev.welcome.split_once(", process ").unwrap().1.lines().next().unwrap().parse().unwrap();
    kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
    dev.read_until("Node 1 was killed");
    // Ctrl-C, Ctrl-D and Enter.
    keyboard.write_all(b"\x03\x04\n").unwrap();
    dev.read_until("  Node 1");
    keyboard.write_all(b"\x03").unwrap();
    wait_for("the data is deleted", || user.temporary_data().is_empty());
}
