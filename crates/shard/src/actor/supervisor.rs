//! Starts a shard's actor, and restarts it when it dies. Queued commands survive that, because the queue is outside the
//! actor.

use std::{sync::Arc, time::Duration};

use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef, SupervisionEvent};
use tracing::{error, info};

use crate::actor::shard_actor::{Shard, ShardActor};

/// The backoff before a restart, so that an actor that crashes at every start doesn't keep a core busy.
const RESTART_DELAY: Duration = Duration::from_millis(100);

pub(crate) struct Supervisor;

/// The message that makes the supervisor start a new actor for its shard.
#[derive(Debug)]
pub(crate) struct StartActor;

impl Actor for Supervisor {
    type Msg = StartActor;
    type State = Arc<Shard>;
    type Arguments = Arc<Shard>;

    async fn pre_start(
        &self,
        myself: ActorRef<StartActor>,
        shard: Arc<Shard>,
    ) -> Result<Arc<Shard>, ActorProcessingErr> {
        start(&shard, myself.get_cell()).await?;
        Ok(shard)
    }

    async fn handle(
        &self,
        myself: ActorRef<StartActor>,
        _: StartActor,
        shard: &mut Arc<Shard>,
    ) -> Result<(), ActorProcessingErr> {
        if let Err(error) = start(shard, myself.get_cell()).await {
            error!(shard = %shard.id, %error, "the shard's actor did not start, trying again");
            myself.send_after(RESTART_DELAY, || StartActor);
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<StartActor>,
        event: SupervisionEvent,
        shard: &mut Arc<Shard>,
    ) -> Result<(), ActorProcessingErr> {
        let why = match &event {
            SupervisionEvent::ActorFailed(_, error) => error.to_string(),
            SupervisionEvent::ActorTerminated(_, _, reason) => reason.clone().unwrap_or_else(|| "stopped".to_owned()),
            SupervisionEvent::ActorStarted(_) | SupervisionEvent::ProcessGroupChanged(_) => return Ok(()),
        };
        error!(shard = %shard.id, why, "the shard's actor died, starting another");
        myself.send_after(RESTART_DELAY, || StartActor);
        Ok(())
    }
}

async fn start(shard: &Arc<Shard>, supervisor: ActorCell) -> Result<(), ActorProcessingErr> {
    let (actor, _) = Actor::spawn_linked(None, ShardActor, shard.clone(), supervisor).await?;
    info!(shard = %shard.id, "the shard's actor runs");
    shard.set_actor(actor);
    Ok(())
}
