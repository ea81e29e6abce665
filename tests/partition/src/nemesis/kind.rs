//! The nemeses by name, and which of them may act at the same time.

use std::{ops::RangeInclusive, time::Duration};

use self::NemesisKind::*;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NemesisKind {
    LeaderIsolated,
    RandomHalves,
    OneWay,
    Bridge,
    SlowLinks,
    FlakyLinks,
    Corrupt,
    ClientLinks,
    KillOne,
    KillLeader,
    KillAll,
    PauseLeader,
    RollingRestart,
    WallClock,
    WallClockStrobe,
    ClockRate,
    DiskFull,
    SlowFsync,
    SlowDisk,
    FsyncError,
    Snapshots,
    ReplaceNode,
    Drain,
    Join,
    BackupRestore,
    MonthEnd,
    CutLink,
    WrongMtu,
    Firewall,
    DistantNode,
    LoneLink,
    DamagedLog,
    DamagedTable,
    ChangeBuilds,
    FinishUpgrade,
}

/// What a nemesis acts on. Two nemeses of one group would undo or hide each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExclusionGroup {
    /// Which nodes reach each other.
    Cut,
    /// Which links fail partially.
    Links,
    /// Which processes run.
    Processes,
    /// The whole disk of a node, which can only be restored from other nodes.
    Membership,
    /// Which nodes are members, and where the replicas are.
    Layout,
    WallClocks,
    /// How long syncs take.
    Syncs,
    /// Each of these nemeses is a group of its own.
    Other,
}

impl NemesisKind {
    /// The nemeses that can be chosen by name. The plan of a mixed run adds the other two.
    pub const ALL: [NemesisKind; 33] = [
        LeaderIsolated,
        RandomHalves,
        OneWay,
        Bridge,
        SlowLinks,
        FlakyLinks,
        Corrupt,
        ClientLinks,
        KillOne,
        KillLeader,
        KillAll,
        PauseLeader,
        RollingRestart,
        WallClock,
        WallClockStrobe,
        ClockRate,
        DiskFull,
        SlowFsync,
        FsyncError,
        Snapshots,
        ReplaceNode,
        Drain,
        Join,
        BackupRestore,
        MonthEnd,
        SlowDisk,
        CutLink,
        WrongMtu,
        Firewall,
        DistantNode,
        LoneLink,
        DamagedLog,
        DamagedTable,
    ];

    pub fn name(self) -> &'static str {
        match self {
            LeaderIsolated => "leader-isolated",
            RandomHalves => "random-halves",
            OneWay => "one-way",
            Bridge => "bridge",
            SlowLinks => "slow-links",
            FlakyLinks => "flaky-links",
            Corrupt => "corrupt",
            ClientLinks => "client-links",
            KillOne => "kill-one",
            KillLeader => "kill-leader",
            KillAll => "kill-all",
            PauseLeader => "pause-leader",
            RollingRestart => "rolling-restart",
            WallClock => "wall-clock",
            WallClockStrobe => "wall-clock-strobe",
            ClockRate => "clock-rate",
            DiskFull => "disk-full",
            SlowFsync => "slow-fsync",
            SlowDisk => "slow-disk",
            FsyncError => "fsync-error",
            Snapshots => "snapshots",
            ReplaceNode => "replace-node",
            Drain => "drain",
            Join => "join",
            BackupRestore => "backup-restore",
            MonthEnd => "month-end",
            CutLink => "cut-link",
            WrongMtu => "wrong-mtu",
            Firewall => "firewall",
            DistantNode => "distant-node",
            LoneLink => "lone-link",
            DamagedLog => "damaged-log",
            DamagedTable => "damaged-table",
            ChangeBuilds => "change-builds",
            FinishUpgrade => "finish-upgrade",
        }
    }

    /// Returns the smallest cluster that the nemesis needs. `Bridge` needs two nodes on each side, the one link of
    /// `LoneLink` must not make a majority, and three nodes must stay when others are drained.
    pub fn nodes_min(self) -> u16 {
        if matches!(self, Bridge | LoneLink | Drain | Join) { 5 } else { 3 }
    }

    /// How long the nemesis acts. Undoing it may take longer.
    pub fn duration_range(self) -> RangeInclusive<Duration> {
        let seconds = |least, most| Duration::from_secs(least)..=Duration::from_secs(most);
        match self {
            // Each of these ends when it has done its work.
            KillAll | RollingRestart | FsyncError | ReplaceNode | DamagedLog | DamagedTable | ChangeBuilds
            | FinishUpgrade => seconds(5, 8),
            // These take two or three leaders, one after the other.
            LeaderIsolated | KillLeader | PauseLeader => seconds(12, 15),
            // Each of these makes many moves, one after the other.
            Drain | Join => seconds(12, 15),
            // A healthy majority must serve from the tenth second on.
            CutLink | WrongMtu | Firewall | DistantNode | LoneLink => seconds(13, 14),
            _ => seconds(8, 12),
        }
    }

    fn group(self) -> ExclusionGroup {
        match self {
            LeaderIsolated | RandomHalves | OneWay | Bridge | Snapshots => ExclusionGroup::Cut,
            CutLink | WrongMtu | Firewall | DistantNode | LoneLink => ExclusionGroup::Links,
            KillOne | KillLeader | KillAll | PauseLeader | RollingRestart | FsyncError | ChangeBuilds
            | FinishUpgrade => ExclusionGroup::Processes,
            ReplaceNode | DamagedLog | DamagedTable => ExclusionGroup::Membership,
            Drain | Join | BackupRestore => ExclusionGroup::Layout,
            WallClock | WallClockStrobe | MonthEnd => ExclusionGroup::WallClocks,
            SlowLinks | FlakyLinks | Corrupt | ClientLinks | ClockRate | DiskFull => ExclusionGroup::Other,
            SlowFsync | SlowDisk => ExclusionGroup::Syncs,
        }
    }

    /// Whether the nemesis decides which nodes reach each other.
    pub fn cuts_links(self) -> bool {
        matches!(self.group(), ExclusionGroup::Cut | ExclusionGroup::Links | ExclusionGroup::Membership)
    }

    /// Whether the nemesis decides which processes run.
    pub fn runs_processes(self) -> bool {
        matches!(self.group(), ExclusionGroup::Processes | ExclusionGroup::Membership)
    }

    /// Whether the two may act at the same time. A node is replaced only while no other nemesis takes away nodes or
    /// links and no disk is full, because the other nodes must have all of its data and must be able to send it. A
    /// client that is cut off during a restore might build on an answer of the old cluster, and a restore refuses a
    /// backup from a clock that is a month ahead.
    pub fn can_overlap(self, other: NemesisKind) -> bool {
        let apart = |one: NemesisKind, two: NemesisKind| {
            let disturbs =
                two.cuts_links() || two.runs_processes() || two == DiskFull || two.group() == ExclusionGroup::Layout;
            (one.group() == ExclusionGroup::Membership && disturbs)
                || (one == BackupRestore && matches!(two, ClientLinks | MonthEnd))
        };
        let same_group = self.group() == other.group() && self.group() != ExclusionGroup::Other;
        self != other && !same_group && !apart(self, other) && !apart(other, self)
    }
}

/// Reads `all`, or names with commas between them, for a cluster with this many nodes, which may be mixed.
pub fn parse(spec: &str, nodes: u16, is_mixed: bool) -> Result<Vec<NemesisKind>, String> {
    let unmet_requirement = |kind: NemesisKind| match kind {
        _ if nodes < kind.nodes_min() => Some(format!("{} nodes", kind.nodes_min())),
        _ if is_mixed && (kind.group() == ExclusionGroup::Layout || matches!(kind, DamagedLog | DamagedTable)) => {
            Some("a cluster without old nodes".to_owned())
        }
        _ => None,
    };
    if spec == "all" {
        return Ok(NemesisKind::ALL.into_iter().filter(|kind| unmet_requirement(*kind).is_none()).collect());
    }
    let known = || NemesisKind::ALL.map(NemesisKind::name).join(", ");
    let mut kinds = Vec::new();
    for name in spec.split(',').map(str::trim).filter(|name| !name.is_empty()) {
        let kind = NemesisKind::ALL.into_iter().find(|kind| kind.name() == name);
        let kind = kind.ok_or_else(|| format!("there is no nemesis `{name}`; the nemeses are: all, {}", known()))?;
        if let Some(unmet_requirement) = unmet_requirement(kind) {
            return Err(format!("{name} needs {unmet_requirement}"));
        }
        kinds.push(kind);
    }
    match kinds.is_empty() {
        true => Err(format!("name at least one nemesis: all, {}", known())),
        false => Ok(kinds),
    }
}

/// The settings that nodes need for these nemeses: the log is cut every few entries, and almost nothing of it is kept.
pub fn settings(kinds: &[NemesisKind]) -> Vec<(String, toml::Value)> {
    let settings = [("raft.snapshot_entries", 100), ("raft.snapshot_bytes", 16 << 10)];
    let wanted = settings.into_iter().filter(|_| kinds.contains(&Snapshots));
    wanted.map(|(name, value)| (name.to_owned(), value.into())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_parses_and_an_unknown_one_lists_the_valid_names() {
        assert!(parse("backup-restore", 3, true).unwrap_err().contains("old nodes"));
        assert!(!parse("all", 5, true).unwrap().contains(&Drain));
        let parse = |spec, nodes| parse(spec, nodes, false);
        for kind in NemesisKind::ALL {
            assert_eq!(parse(kind.name(), 5), Ok(vec![kind]));
        }
        assert_eq!(parse("kill-one, corrupt", 3), Ok(vec![KillOne, Corrupt]));
        assert!(!parse("all", 3).unwrap().contains(&Bridge) && parse("all", 5).unwrap().contains(&Bridge));
        assert!(parse("bridge", 3).unwrap_err().contains("5 nodes"));
        assert!(parse("kill-two", 3).unwrap_err().contains("kill-one"));
        assert!(parse(" ,", 3).is_err());
    }

    #[test]
    fn can_overlap_is_symmetric() {
        for one in NemesisKind::ALL {
            assert!(!one.can_overlap(one));
            for two in NemesisKind::ALL {
                assert_eq!(one.can_overlap(two), two.can_overlap(one), "{one:?} {two:?}");
            }
        }
    }
}
