//! The options of a run from the command line, and the command line that repeats the run.

use std::{path::PathBuf, time::Duration};

use crate::{
    nemesis::{self, NemesisKind, Order, Planner},
    test_cluster::{NetworkMode, Old},
    workload::Workload,
};

#[derive(Debug, Clone)]
pub struct Options {
    pub nemesis: Selection<NemesisKind>,
    pub order: Order,
    /// How long nemeses run. The set-up and the final reads take additional time.
    pub time: Duration,
    pub seed: u64,
    pub nodes: u16,
    pub workload: Selection<Workload>,
    /// Calls per second, of all clients together.
    pub rate: f64,
    pub net: NetworkMode,
    /// The directory for the results of the run.
    pub out: PathBuf,
    /// A fault of the product that the run should catch.
    pub fault: Option<String>,
    /// The old build that bootstraps the cluster, if the run mixes versions.
    pub old: Option<Old>,
    /// Nodes that lose their disk or are damaged get no help from an operator.
    pub self_healing: bool,
}

/// A parsed list from the command line, together with its original text without spaces.
#[derive(Debug, Clone)]
pub struct Selection<T> {
    pub words: String,
    pub items: Vec<T>,
}

impl<T> Selection<T> {
    pub fn new(words: &str, items: Vec<T>) -> Selection<T> {
        Selection { words: words.split_whitespace().collect(), items }
    }
}

/// The longest run that `--time` accepts.
const TIME_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);

impl Options {
    /// The command line for these options.
    pub fn command_line(&self) -> String {
        let Options { nemesis, order, time, seed, nodes, workload, rate, net, fault, old, .. } = self;
        let order = match order {
            Order::InTurn => "in-turn",
            Order::Combined => "combined",
        };
        let net = match net {
            NetworkMode::Proxy => "proxy",
            NetworkMode::Netns => "netns",
        };
        let fault = fault.as_ref().map(|fault| format!(" --fault {fault}")).unwrap_or_default();
        let old = match old {
            Some(Old::Program(program)) => format!(" --old {}", quoted(&program.to_string_lossy())),
            Some(Old::Format(format)) => format!(" --old-format {format}"),
            None => String::new(),
        };
        format!(
            "scripts/partition --nemesis {} --order {order} --time {}s --seed {seed} --nodes {nodes} --workload {} --rate \
             {rate} --net {net}{fault}{old}{}",
            nemesis.words,
            time.as_secs(),
            workload.words,
            if self.self_healing { " --self-healing" } else { "" },
        )
    }

    pub fn planner(&self) -> Planner {
        if self.old.is_some() { nemesis::mixed_plan } else { nemesis::plan }
    }
}

/// Writes a text as one word for a shell.
fn quoted(text: &str) -> String {
    match text.chars().all(|letter| letter.is_alphanumeric() || "/._-".contains(letter)) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

/// Reads `90s`, `10m` or `2h`.
pub fn duration(text: &str) -> Result<Duration, String> {
    let (count, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let unit_s = match unit {
        "s" => 1,
        "m" => 60,
        "h" => 3_600,
        _ => return Err(format!("{text:?} is not a time; write 90s, 10m or 2h")),
    };
    let seconds = count.parse::<u64>().ok().and_then(|count| count.checked_mul(unit_s)).map(Duration::from_secs);
    match seconds {
        Some(time) if !time.is_zero() && time <= TIME_MAX => Ok(time),
        _ => Err(format!("{text:?} is not from 1s to a week (168h)")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_must_be_between_a_second_and_a_week() {
        assert_eq!(duration("90s"), Ok(Duration::from_secs(90)));
        assert_eq!(duration("168h"), Ok(TIME_MAX));
        for refused in ["", "s", "10", "0s", "-1s", "1.5h", "169h", "5124095576030432h", "99999999999999999999s"] {
            assert!(duration(refused).is_err(), "{refused}");
        }
    }
}
