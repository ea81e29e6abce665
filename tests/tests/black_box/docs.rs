//! Tests that every command in the README and in docs/ does what the page says, and that every link resolves.
//!
//! A code block's info string says how it is tested. `sh` runs against the cluster of `onceward dev`, `sh checkout`
//! needs the repository, and `tests/packages` runs the others. A block of settings has the name of its file. A block
//! `output` shows what the `sh` block before it prints, with `…` for any text. Without one, the commands must print
//! nothing. A block `diff` with the name of a file edits that file. No example may cause a warning. Only `onceward dev`
//! and the page that it continues, if any, run before the examples of a page. So the page must start whatever else they
//! need.

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    net::TcpListener,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use onceward_tests::{node::binary, prerequisites::skip};

use crate::{
    scripts::{GO, JAVASCRIPT, PYTHON, have, installed},
    short_commands::Shortener,
};

pub const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// Programs that pages of `docs/edge` run. `scripts/setup` installs them.
const PROXIES: [&str; 5] = ["nginx", "caddy", "traefik", "haproxy", "envoy"];
/// Pairs of a path prefix and a page. The pages under the prefix continue that page's example.
const CONTINUATIONS: [(&str, &str); 3] = [
    ("docs/edge/", "docs/edge/proxies.md"),
    ("docs/runbook/shrink.md", "docs/runbook/grow.md"),
    (FIRST_YEAR, "docs/quickstart.md"),
];
/// This page has a test of its own.
const FIRST_YEAR: &str = "docs/first-year.md";
/// Longer timeouts for `envoy.yaml`. On a busy machine, Envoy would retry a check, which then counts twice.
const ENVOY_TIMEOUTS: [(&str, &str); 3] =
    [("timeout: 1s\n", "timeout: 20s\n"), ("value: \"250\"", "value: \"3000\""), ("{timeout: 1s,", "{timeout: 3s,")];
/// The variables that make the benchmark's apps use the packages installed for the tests.
const APP_PACKAGES: [(&str, &str); 2] = [("ONCEWARD_BENCH_PYTHON", PYTHON), ("ONCEWARD_BENCH_JAVASCRIPT", JAVASCRIPT)];
const NO_NAMESPACES: &str = "this needs root or user namespaces, and the program ip";
/// The shell functions that run the commands of the code blocks.
const RUNNER: &str = include_str!("../../commands.sh");

/// The pages whose commands and links are checked, by their paths in the repository.
fn pages() -> BTreeMap<String, String> {
    let (mut names, mut dirs) = (vec!["README.md".to_owned()], vec!["docs".to_owned()]);
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(format!("{ROOT}/{dir}")).unwrap().map(Result::unwrap) {
            let name = format!("{dir}/{}", entry.file_name().to_str().unwrap());
            if entry.file_type().unwrap().is_dir() {
                dirs.push(name);
            } else if name.ends_with(".md") {
                names.push(name);
            }
        }
    }
    names.into_iter().map(|name| (name.clone(), fs::read_to_string(format!("{ROOT}/{name}")).unwrap())).collect()
}

/// Splits a page into its text and its code blocks, each with its info string.
pub fn split(page: &str) -> (String, Vec<(&str, String)>) {
    let (mut text, mut blocks, mut inside) = (String::new(), Vec::new(), false);
    for line in page.lines() {
        match line.trim_start().strip_prefix("```") {
            Some(_) if inside => inside = false,
            Some(info) => {
                blocks.push((info, String::new()));
                inside = true;
            }
            None => {
                let part = if inside { &mut blocks.last_mut().unwrap().1 } else { &mut text };
                part.push_str(line);
                part.push('\n');
            }
        }
    }
    (text, blocks)
}

/// Returns a shell script that runs the commands of a block, and compares each status with what the comment above or
/// after it says. `change` may shorten a command.
fn script(block: &str, mut change: impl FnMut(&str) -> String) -> String {
    let (mut script, mut comment, mut command) = (String::new(), String::new(), String::new());
    let mut lines = block.lines();
    while let Some(line) = lines.next() {
        if let Some(words) = line.strip_prefix('#') {
            comment.push_str(words);
            continue;
        }
        let (code, behind) = line.split_once("  #").unwrap_or((line, ""));
        comment.push_str(behind);
        command.extend([code.trim(), "\n"]);
        // A command continues after a backslash, and within quotes.
        if code.ends_with('\\') || command.matches('\'').count() % 2 == 1 {
            continue;
        }
        if code.ends_with("<<'END'") {
            command.extend(lines.by_ref().take_while(|line| *line != "END").flat_map(|line| [line, "\n"]));
            command.push_str("END");
        }
        if !command.trim().is_empty() {
            let command = change(command.trim()).replace('\'', r"'\''");
            script.push_str(&format!("run '{}' '{command}'\n", expected(&command, &comment)));
        }
        comment.clear();
        command.clear();
    }
    assert_eq!(command, "", "the block ends within a command");
    script
}

/// Writes a shell command that compares the output of the last block with the one that a page shows.
fn comparison(shown: &str) -> String {
    let pattern = shown.chars().filter(|letter| !letter.is_whitespace()).map(|letter| match letter {
        '…' => ".*".to_owned(),
        '\'' => r"'\''".to_owned(),
        _ if r"\.^$|?*+()[]{}".contains(letter) => format!("\\{letter}"),
        _ => letter.to_string(),
    });
    format!("printed '{}'\n", pattern.collect::<String>())
}

/// Returns a pattern for the expected status: the HTTP status for curl, and otherwise the exit status.
fn expected(command: &str, comment: &str) -> String {
    if command.starts_with("curl") {
        let mut numbers = comment.split(|letter: char| !letter.is_ascii_digit());
        return numbers.find(|number| ("200".."600").contains(number) && number.len() == 3).unwrap_or("2..").to_owned();
    }
    if comment.contains("refused") || comment.contains("exit status 1") { "1".to_owned() } else { "0".to_owned() }
}

/// A shell in namespaces of its own, where every port is free and nothing outlives the shell. `None` if this machine
/// doesn't allow that.
fn isolated(dir: &Path) -> Option<Command> {
    let command = || {
        let mut command = Command::new("unshare");
        if !rustix::process::geteuid().is_root() {
            command.arg("--map-root-user");
        }
        command.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
        command
    };
    let possible = command().args(["ip", "link", "set", "lo", "up"]).stderr(Stdio::null()).status();
    if !possible.is_ok_and(|status| status.success()) {
        return None;
    }
    let mut shell = command();
    shell.args(["sh", "-c", r#"ip link set lo up && exec bash "$0""#]);
    Some(of_new_user(shell, dir))
}

/// A shell on the machine's own loopback, if the ports of README are free there.
fn on_free_ports(dir: &Path) -> Option<Command> {
    let of_nodes = [4001, 4101, 4201, 4301].into_iter().flat_map(|first| first..first + 3);
    let are_free = of_nodes.chain([4090, 8080]).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok());
    are_free.then(|| of_new_user(Command::new("bash"), dir))
}

fn of_new_user(mut shell: Command, dir: &Path) -> Command {
    let mut path = vec![binary().parent().unwrap().to_owned()];
    path.extend(env::split_paths(&env::var_os("PATH").unwrap()));
    shell.env_clear().env("PATH", env::join_paths(path).unwrap());
    shell.env("TMPDIR", dir).env("XDG_STATE_HOME", dir).env("HOME", dir);
    shell
}

/// Runs a script. If it fails, the error is its output.
fn run(mut shell: Command, script: &str, dir: &Path) -> Result<(), String> {
    let file = dir.join("script");
    fs::write(&file, [RUNNER, script].concat()).unwrap();
    let output = shell.arg(file).output().unwrap();
    let shown = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() { Ok(()) } else { Err(shown) }
}

#[test]
fn the_examples_of_the_readme_work_on_a_new_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let Some(shell) = isolated(dir.path()).or_else(|| on_free_ports(dir.path())) else {
        return skip("the examples need user namespaces and the program ip, or else their ports must be free");
    };
    run_examples("README.md", &pages()["README.md"], shell, dir.path()).unwrap_or_else(|shown| panic!("{shown}"));
}

#[test]
fn the_examples_of_the_manual_work_on_a_new_cluster() {
    let mut pages = pages();
    pages.retain(|name, page| name.starts_with("docs/") && split(page).1.iter().any(|(info, _)| *info == "sh"));
    assert!(pages.len() >= 8, "only {} pages have examples", pages.len());
    let mut failures = Vec::new();
    for (name, page) in &pages {
        // Such a page runs as part of those that continue it.
        if name == FIRST_YEAR || CONTINUATIONS.iter().any(|(_, first)| *first == name.as_str()) {
            continue;
        }
        let continued = CONTINUATIONS.iter().find(|(prefix, _)| name.starts_with(*prefix));
        let before = continued.map_or("", |(_, first)| pages[*first].as_str());
        let dir = tempfile::tempdir().unwrap();
        let Some(shell) = isolated(dir.path()) else { return skip(NO_NAMESPACES) };
        if let Err(shown) = run_examples(name, &format!("{before}{page}"), shell, dir.path()) {
            failures.push(format!("=== {name} ===\n{shown}"));
        }
    }
    assert!(failures.is_empty(), "the examples of {} pages fail:\n{}", failures.len(), failures.join("\n"));
}

#[test]
fn the_quickstart_and_the_first_year_guide_work_in_sequence() {
    let (pages, dir) = (pages(), tempfile::tempdir().unwrap());
    let login = pages["docs/reference/gates.md"].split('`').find(|code| code.starts_with("{policy: login,")).unwrap();
    assert!(pages[FIRST_YEAR].contains(login), "the reference has another login than the guide: {login}");
    let recipe = pages["docs/recipes.md"].split("\n## ").find(|section| section.starts_with("A login")).unwrap();
    let is_rate = |word: &&str| word.split_once('/').is_some_and(|(amount, _)| amount.parse::<u32>().is_ok());
    for rate in recipe.split([' ', '"']).filter(is_rate) {
        let has_rate = [',', '}'].iter().any(|end| pages[FIRST_YEAR].contains(&format!("{{rate: {rate}{end}")));
        assert!(has_rate, "the gate's login lacks the recipe's {rate}");
    }
    let Some(shell) = isolated(dir.path()) else { return skip(NO_NAMESPACES) };
    let both = format!("{}{}", pages["docs/quickstart.md"], pages[FIRST_YEAR]);
    run_examples(FIRST_YEAR, &both, shell, dir.path()).unwrap_or_else(|shown| panic!("{shown}"));
}

/// Writes a shell command that makes the edit of a block `diff`.
fn edit(file: &str, diff: &str) -> String {
    let without = |mark| {
        let lines = diff.lines().filter(|line| !line.starts_with(mark)).map(|line| format!("{}\n", &line[1..]));
        lines.collect::<String>().replace('\'', r"'\''")
    };
    format!("edit {file} '{}' '{}'\n", without('+'), without('-'))
}

fn lengthen_envoy_timeouts(settings: &str) -> String {
    ENVOY_TIMEOUTS.into_iter().fold(settings.to_owned(), |text, (short, long)| {
        assert!(text.contains(short), "envoy.yaml has no {short}");
        text.replace(short, long)
    })
}

fn run_examples(name: &str, page: &str, mut shell: Command, dir: &Path) -> Result<(), String> {
    let blocks = split(page).1;
    let examples = blocks.iter().enumerate().filter_map(|(at, (info, block))| {
        if *info != "sh" {
            return info.strip_prefix("diff ").map(|file| edit(file, block));
        }
        let shown = blocks.get(at + 1).filter(|(info, _)| *info == "output").map_or("", |(_, shown)| shown);
        Some(format!("forget_output\n{}{}expect_no_warning\n", script(block, str::to_owned), comparison(shown)))
    });
    let commands: String = examples.collect();
    assert!(!commands.is_empty(), "{name} has no examples");
    shell.current_dir(dir);
    // The files that the page shows, with their names.
    let files = blocks.iter().filter(|(info, _)| !info.starts_with("diff "));
    for (file, text) in files.filter_map(|(info, text)| Some((info.split_once(' ')?.1, text))) {
        let text = if file == "envoy.yaml" { lengthen_envoy_timeouts(text) } else { text.clone() };
        fs::write(dir.join(file), text).unwrap();
    }
    let receiver = blocks.iter().find(|(info, block)| *info == "python" && block.contains("WEBHOOK_SECRET"));
    let received = receiver.filter(|_| have(&[PYTHON])).map_or_else(String::new, |(_, program)| {
        fs::write(dir.join("receiver.py"), program).unwrap();
        format!("try_receiver {:?}\n", installed(PYTHON))
    });
    let proxy = Path::new(name).file_stem().unwrap().to_str().unwrap();
    if PROXIES.contains(&proxy) && !have(&[proxy]) {
        return Ok(());
    }
    println!("{name}");
    let dev = page.split("Start the cluster with `").nth(1).and_then(|rest| rest.split('`').next());
    let dev = format!("exec {}", dev.unwrap_or("onceward dev"));
    let script = format!("trap stop_servers EXIT\nstart_dev {dev:?}\nkeep_errors\n{commands}{received}");
    run(shell, &script, dir)
}

/// The lines of a script that runs the commands which need the repository.
fn commands_of_the_repository() -> Vec<String> {
    let mut shortener = Shortener::default();
    let mut commands = String::new();
    let mut measured = String::new();
    for page in pages().values() {
        let (text, blocks) = split(page);
        for (_, block) in blocks.iter().filter(|(info, _)| *info == "sh checkout") {
            commands.push_str(&script(block, |command| shortener.shorten(command)));
        }
        // Each measured figure is documented with the command that measures it.
        let quoted = text.split('`').skip(1).step_by(2).filter(|code| code.starts_with("scripts/bench "));
        measured.extend(quoted.map(|command| format!("{}\n", command.replace(" N", " 100"))));
    }
    commands.push_str(&script(&measured, |command| shortener.shorten(command)));
    // Several pages mention the same command. Once is enough.
    let mut seen = BTreeSet::new();
    commands.lines().filter(|command| seen.insert(*command)).map(str::to_owned).collect()
}

#[test]
fn the_benchmarks_of_the_repository_work() {
    require!(PYTHON, JAVASCRIPT, GO, "initdb", "redis-server", "nginx", "faketime");
    run_in_checkout(&["scripts/bench"], |command| command.contains("scripts/bench"));
}

#[test]
fn the_other_commands_of_the_repository_work() {
    run_in_checkout(&["scripts/cluster", "scripts/partition", "scripts/simulate"], |command| {
        !command.contains("scripts/bench")
    });
}

#[test]
fn the_first_command_starts_a_cluster_and_says_how_to_call_it() {
    let script = r#"
        start_dev "exec scripts/run --nodes 1 --data '$TMPDIR/my data'"
        PATH=${PATH#*:}
        eval "$(grep '^  export PATH=' "$TMPDIR/dev")"
        cd "$TMPDIR/my data" || exit
        run 0 'onceward status'
        printed '1of1nodesareup.*'
    "#;
    run_script_in_checkout(script);
}

/// Runs the chosen commands. Each of `programs` must be among them.
fn run_in_checkout(programs: &[&str], is_chosen: impl Fn(&String) -> bool) {
    let commands: Vec<String> = commands_of_the_repository().into_iter().filter(is_chosen).collect();
    println!("{}", commands.join("\n"));
    for program in programs {
        assert!(commands.iter().any(|command| command.contains(program)), "no page shows a command of {program}");
    }
    run_script_in_checkout(&commands.join("\n"));
}

fn run_script_in_checkout(script: &str) {
    let dir = tempfile::tempdir().unwrap();
    let Some(mut shell) = isolated(dir.path()) else { return skip(NO_NAMESPACES) };
    let build_settings = ["RUSTFLAGS", "ROCKSDB_COMPILE", "XDG_CACHE_HOME", "CXX", "LIBCLANG_PATH", "CI"];
    for name in ["HOME", "CARGO_TARGET_DIR", "CARGO_HOME", "RUSTUP_HOME"].into_iter().chain(build_settings) {
        shell.envs(env::var_os(name).map(|value| (name, value)));
    }
    for (name, ours) in APP_PACKAGES {
        shell.envs(env::var_os(ours).map(|value| (name, value)));
    }
    shell.current_dir(ROOT);
    run(shell, &format!("use_checkout\n{script}\n"), dir.path()).unwrap_or_else(|shown| panic!("{shown}"));
}

/// Returns the anchor id that a heading gets, on GitHub as well as in the book.
fn id(heading: &str) -> String {
    let kept = heading.trim().chars().filter(|letter| letter.is_alphanumeric() || " -_".contains(*letter));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

#[test]
fn every_link_leads_somewhere() {
    let mut pages = pages();
    for name in [
        "ARCHITECTURE.md",
        "CONTRIBUTING.md",
        "CHANGELOG.md",
        "SECURITY.md",
        "examples/payments/RECIPE.md",
        "fuzz/README.md",
    ] {
        pages.insert(name.to_owned(), fs::read_to_string(format!("{ROOT}/{name}")).unwrap());
    }
    let file = |name: &str| Path::new(ROOT).join(name).canonicalize().unwrap();
    let texts: BTreeMap<PathBuf, String> = pages.iter().map(|(name, page)| (file(name), split(page).0)).collect();
    let book = file("docs");
    let ids = |text: &str| {
        let headings = text.lines().filter(|line| line.starts_with('#'));
        headings.map(|line| id(line.trim_start_matches('#'))).collect::<Vec<String>>()
    };
    let mut wrong = Vec::new();
    for (page, text) in &texts {
        let mut seen = BTreeSet::new();
        // A link to a duplicate id leads only to the first heading that has it.
        let twice = ids(text).into_iter().filter(|id| !seen.insert(id.clone()));
        wrong.extend(twice.map(|id| format!("{}: two headings have the id {id}", page.display())));
        let links = text.split("](").skip(1).map(|rest| rest.split(')').next().unwrap());
        for link in links.filter(|link| !link.contains("://")) {
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let file = if file.is_empty() { page.clone() } else { page.parent().unwrap().join(file) };
            // Pages of the book can only link to each other.
            let found = file.canonicalize().is_ok_and(|file| {
                (file.starts_with(&book) || !page.starts_with(&book))
                    && (heading.is_empty()
                        || texts.get(&file).is_some_and(|text| ids(text).iter().any(|id| id == heading)))
            });
            if !found {
                wrong.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn the_book_has_every_page() {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("book");
    require!("mdbook");
    let built =
        Command::new("mdbook").args(["build", &format!("{ROOT}/docs"), "--dest-dir"]).arg(&dir).output().unwrap();
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    for name in pages().keys().filter_map(|name| name.strip_prefix("docs/")).filter(|name| *name != "SUMMARY.md") {
        let page = dir.join(name).with_extension("html");
        assert!(page.exists(), "SUMMARY.md does not mention {name}");
    }
}
