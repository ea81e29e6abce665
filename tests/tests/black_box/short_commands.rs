//! Short forms of the documented commands that take minutes or hours: benchmarks, partition tests and simulations.
//!
//! Shortening appends options to a command, and the last value of an option wins. Many commands are then equivalent,
//! and only the first of them runs. The others end with `--help`, so the program checks their arguments and stops.

use std::collections::BTreeMap;

/// Remembers the first command for each effect.
#[derive(Default)]
pub struct Shortener {
    first: BTreeMap<Effect, String>,
}

impl Shortener {
    /// Returns what to run in place of a documented command.
    pub fn shorten(&mut self, command: &str) -> String {
        let options = short_options(command);
        if options.is_empty() {
            return command.to_owned();
        }
        let short = format!("{command} {options}");
        // scripts/simulate answers --help without checking the other arguments, and two seeds are quick.
        if command.starts_with("scripts/simulate") {
            return short;
        }
        // One 503 of an app fails this command, and a machine that stalls can cause one.
        if command.starts_with("scripts/bench --aims") {
            return format!("again_after_503 {short}");
        }
        let first = self.first.entry(Effect::of(&short)).or_insert_with(|| short.clone());
        if *first == short { short } else { format!("{command} --help >/dev/null") }
    }
}

fn short_options(command: &str) -> String {
    let options = match command.split_whitespace().collect::<Vec<_>>()[..] {
        ["scripts/partition", "check", ..] => "",
        ["scripts/partition", "mutations", ..] => "--fault number-twice --out $(mktemp -d)",
        ["scripts/partition", ..] => {
            "--order in-turn --nemesis kill-one --time 5s --nodes 3 --rate 50 --out $TMPDIR/run-$((++runs))"
        }
        ["scripts/simulate", ..] => "--seeds 2 --no-liveness --out $(mktemp -d)",
        ["scripts/bench", "--compare", ..] => {
            "--workloads many-keys --rates 200 --rounds 1 --seconds 1 --plot $(mktemp)"
        }
        // The apps run on the packages of tests/sdk, which have no libraries for Redis.
        ["scripts/bench", "--aims", ..] => "--systems onceward --rounds 1 --seconds 1",
        ["scripts/bench", ..] => {
            "--seconds 1 --rounds 1 --keys 1000 --buckets 1000 --records 1000 --pending 100 --messages 100 \
             --attack sockets"
        }
        _ => "",
    };
    // `--connections` collects all its values, so adding it to a command that has it would add a measurement.
    match command.starts_with("scripts/bench") && !command.contains("--connections") {
        true => format!("{options} --connections 4"),
        false => options.to_owned(),
    }
}

/// The parsed arguments of a command, by which equivalent commands are recognized.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Effect {
    /// The words that belong to no option: the program, its subcommand and its scenarios.
    operands: Vec<String>,
    options: BTreeMap<String, Vec<String>>,
}

impl Effect {
    fn of(command: &str) -> Effect {
        // These options collect all their values.
        let lists = ["--systems", "--workloads", "--connections", "--rates", "--set", "--url"];
        let mut effect = Effect::default();
        let mut words = command.split_whitespace().peekable();
        while let Some(word) = words.next() {
            if !word.starts_with("--") {
                effect.operands.push(word.to_owned());
                continue;
            }
            let (name, value) = match word.split_once('=') {
                Some((name, value)) => (name, Some(value)),
                None => (word, words.next_if(|next| !next.starts_with("--"))),
            };
            let values = effect.options.entry(name.to_owned()).or_default();
            if !lists.contains(&name) {
                values.clear();
            }
            values.extend(value.map(str::to_owned));
        }
        effect
    }
}

#[test]
fn shortener_skips_a_command_that_is_equivalent_to_an_earlier_one() {
    let mut shortener = Shortener::default();
    for (command, runs) in [
        ("scripts/bench many-keys", true),
        ("scripts/bench many-keys --keys 10000000", false),
        ("scripts/bench --seconds=5 many-keys", false),
        ("scripts/bench many-keys pairs", true),
        ("scripts/bench pairs --data-shards 1 --nodes 1", true),
        ("scripts/bench pairs --nodes 1 --data-shards 1", false),
        ("scripts/bench pairs --nodes 1 --data-shards 64", true),
        ("scripts/bench pairs --set b=2", true),
        ("scripts/bench pairs --set a=1 --set b=2", true),
        ("scripts/bench --compare", true),
        ("scripts/bench --compare --seconds 3 --plot docs/performance.svg", false),
        ("scripts/bench --compare --workloads one-key", true),
        ("scripts/partition", true),
        ("scripts/partition --order combined --time 30m --nodes 5", false),
        ("scripts/partition --net netns", true),
        ("scripts/partition mutations", true),
    ] {
        let expected = if runs { short_options(command) } else { "--help >/dev/null".to_owned() };
        assert_eq!(shortener.shorten(command), format!("{command} {expected}"));
    }
    assert_eq!(shortener.shorten("scripts/cluster kill 2"), "scripts/cluster kill 2");
}
