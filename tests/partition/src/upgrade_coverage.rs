//! The coverage of a mixed-version run, according to its history. Such a run proves little unless nodes were both
//! upgraded and rolled back, replicas of both builds were compared, and the upgrade was finished.

use std::fmt;

use onceward_checkers::history::{History, Run};

use crate::nemesis::upgrade::{
    AFTER_KILL, DATA_STATES_COMPARED, REPLICAS_UPGRADED, ROLLBACKS, SYSTEM_STATES_COMPARED, UPGRADES,
};

pub struct UpgradeCoverage<'h>(&'h History);

impl UpgradeCoverage<'_> {
    /// Returns `None` if the run had only one build.
    pub fn of(history: &History) -> Option<UpgradeCoverage<'_>> {
        history.run.as_ref().is_some_and(Run::is_mixed).then_some(UpgradeCoverage(history))
    }

    fn count(&self, name: &str) -> u64 {
        let effects = self.0.nemeses.iter().flat_map(|nemesis| &nemesis.effects);
        effects.filter(|effect| effect.name == name).map(|effect| effect.count).sum()
    }

    /// What the run should have shown and did not, with a sentence for each.
    pub fn shortcomings(&self) -> Vec<String> {
        let required = [
            (UPGRADES, "no node was upgraded"),
            (ROLLBACKS, "no node was rolled back"),
            (SYSTEM_STATES_COMPARED, "the system shard was not compared between the builds"),
            (DATA_STATES_COMPARED, "no data shard was compared between the builds"),
            (REPLICAS_UPGRADED, "the upgrade was not finished"),
        ];
        required.into_iter().filter(|(name, _)| self.count(name) == 0).map(|(_, lack)| lack.to_owned()).collect()
    }
}

impl fmt::Display for UpgradeCoverage<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "upgrades: {}, rollbacks: {} ({} of these restarts after kill -9); states compared between the builds: {}; \
             replicas with the newest format in the end: {}",
            self.count(UPGRADES),
            self.count(ROLLBACKS),
            self.count(AFTER_KILL),
            self.count(SYSTEM_STATES_COMPARED) + self.count(DATA_STATES_COMPARED),
            self.count(REPLICAS_UPGRADED),
        )
    }
}
