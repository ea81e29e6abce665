//! The systems that the benchmark compares, and how to start them.

pub mod apps;
pub mod nothing;
pub mod onceward;
pub mod postgres;
mod postgres_protocol;
pub mod process;
pub mod redis;
mod resp;
pub mod running_system;
mod throttlecrab;

use anyhow::Context;
use clap::ValueEnum;

use self::{
    onceward::{ClusterVariant, TargetCluster},
    process::version,
    running_system::RunningSystem,
};
use crate::options::Options;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum System {
    /// This build of Onceward
    Onceward,
    /// Another build of Onceward, which --other names
    OncewardOther,
    /// Onceward with `escrow: off`: no check is answered before it is in the log
    OncewardLogged,
    /// Redis with a token bucket in Lua: in memory, one node
    Redis,
    /// Redis that syncs every write to disk, with two replicas that it does not wait for
    RedisReplicated,
    /// PostgreSQL, one node
    Postgres,
    /// PostgreSQL with two standbys: a commit waits until one of them has it on disk
    PostgresReplicated,
    /// throttlecrab: in memory, one node
    Throttlecrab,
    /// A server (axum) that answers the same without deciding anything. An app then has no limit
    Nothing,
}

impl System {
    pub fn name(self) -> &'static str {
        match self {
            System::Onceward => "Onceward",
            System::OncewardOther => "Onceward, the other build",
            System::OncewardLogged => "Onceward, escrow off",
            System::Redis => "Redis, in memory",
            System::RedisReplicated => "Redis, synced, two replicas",
            System::Postgres => "PostgreSQL",
            System::PostgresReplicated => "PostgreSQL, two standbys",
            System::Throttlecrab => "throttlecrab, in memory",
            System::Nothing => "a server that does nothing",
        }
    }

    /// Returns whether this is a build of Onceward with its default settings.
    pub fn is_default_onceward(self) -> bool {
        matches!(self, System::Onceward | System::OncewardOther)
    }

    /// Returns whether the system is installed. If it isn't, prints how to install it.
    pub fn is_installed(self) -> bool {
        let missing = match self {
            System::Onceward | System::OncewardOther | System::OncewardLogged | System::Nothing => None,
            System::Redis | System::RedisReplicated => redis::install_hint_if_missing(),
            System::Postgres | System::PostgresReplicated => postgres::install_hint_if_missing(),
            System::Throttlecrab => throttlecrab::install_hint_if_missing(),
        };
        if let Some(install) = missing {
            eprintln!("{} is left out. To compare it too: {install}", self.name());
        }
        missing.is_none()
    }

    /// Returns the name and version of a third-party system, and `None` for our own.
    pub fn version(self) -> Option<String> {
        let (name, program) = match self {
            System::Onceward | System::OncewardOther | System::OncewardLogged | System::Nothing => return None,
            System::Redis | System::RedisReplicated => ("Redis", redis::find_redis_server()),
            System::Postgres | System::PostgresReplicated => {
                ("PostgreSQL", postgres::find_postgres_program("postgres"))
            }
            System::Throttlecrab => ("throttlecrab", throttlecrab::find_executable()),
        };
        Some(format!("{name} {}", version(&program?)?))
    }

    pub async fn start(self, options: &Options) -> anyhow::Result<Box<dyn RunningSystem>> {
        Ok(match self {
            System::Onceward => Box::new(TargetCluster::start_or_connect(options, ClusterVariant::Usual).await?),
            System::OncewardOther => {
                let program = options.other.as_deref().context("--other is missing")?;
                Box::new(TargetCluster::start_or_connect(options, ClusterVariant::Other(program)).await?)
            }
            System::OncewardLogged => Box::new(TargetCluster::start_or_connect(options, ClusterVariant::Logged).await?),
            System::Redis => Box::new(redis::start_in_memory().await?),
            System::RedisReplicated => Box::new(redis::start_replicated().await?),
            System::Postgres => Box::new(postgres::start_standalone().await?),
            System::PostgresReplicated => Box::new(postgres::start_replicated().await?),
            System::Throttlecrab => Box::new(throttlecrab::start().await?),
            System::Nothing => Box::new(nothing::start().await?),
        })
    }
}
