//! Replicates audit events to the system shard. A call waits only briefly for that, and never fails because of it: an
//! event that is not replicated in time is written to this node's log before the call continues.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use onceward_core::{
    audit::{AuditCommand, AuditEvent, AuditReply, AuditSection},
    cluster::ShardId,
    command::Reply,
    system::{SystemCommand, SystemReply},
};
use onceward_shard::{NodeService, ServiceError};
use onceward_tasks::stderr;
use tokio::{
    sync::{Semaphore, oneshot},
    task::JoinHandle,
    time::{Instant, sleep, timeout, timeout_at},
};
use tracing::warn;

use crate::bounds::{
    AUDIT_BACKLOG_MAX, AUDIT_IN_FLIGHT_MAX, AUDIT_RETRY_BACKOFF, AUDIT_RETRY_TIMEOUT, DEADLINE_MS_MAX,
};

/// A handle to the task that stores an event. The task returns the event's number.
pub(super) type StoreTask = JoinHandle<Option<u64>>;

pub(crate) struct AuditRecorder {
    service: Arc<dyn NodeService>,
    /// One queue for each section, so that tenants' events don't delay those of operators.
    queues: [Arc<SectionQueue>; AuditSection::ALL.len()],
}

struct SectionQueue {
    backlog: Arc<Semaphore>,
    in_flight: Semaphore,
    /// Whether an event has missed its wait and none has been stored since. While this is set, calls don't wait.
    is_late: AtomicBool,
}

impl AuditRecorder {
    pub(crate) fn new(service: Arc<dyn NodeService>) -> AuditRecorder {
        let queue = |_| {
            let backlog = Arc::new(Semaphore::new(AUDIT_BACKLOG_MAX));
            Arc::new(SectionQueue {
                backlog,
                in_flight: Semaphore::new(AUDIT_IN_FLIGHT_MAX),
                is_late: AtomicBool::new(false),
            })
        };
        AuditRecorder { service, queues: AuditSection::ALL.map(queue) }
    }

    /// Records an event. Returns when it is replicated or, after `wait` at the latest, written to this node's log. The
    /// event replaces the one that the task `started` stores.
    pub(super) async fn record(
        &self,
        section: AuditSection,
        event: AuditEvent,
        started: Option<StoreTask>,
        wait: Duration,
    ) -> Option<StoreTask> {
        if self.service.shard_statuses().is_empty() {
            write_to_local_log(section, &event, "not replicated: this node is no member of a cluster").await;
            return None;
        }
        let queue = &self.queues[section as usize];
        let Ok(permit) = queue.backlog.clone().try_acquire_owned() else {
            write_to_local_log(section, &event, "not replicated: too many events are waiting").await;
            return None;
        };
        let wait = if queue.is_late.load(Ordering::Relaxed) { Duration::ZERO } else { wait };
        let (notify, stored) = oneshot::channel();
        let mut command = AuditCommand { section, event: Box::new(event.clone()), replaces: None, is_resent: false };
        let (service, task_queue, until) = (self.service.clone(), queue.clone(), Instant::now() + AUDIT_RETRY_TIMEOUT);
        // The task keeps running after the caller has got its response or has disconnected.
        let storing = tokio::spawn(async move {
            let _permit = permit;
            if let Some(started) = started {
                command.replaces = started.await.ok().flatten();
            }
            let number = timeout_at(until, task_queue.store(service.as_ref(), &mut command, notify)).await.ok();
            if number.is_none() {
                write_to_local_log(section, &command.event, "not replicated: the system shard did not take it").await;
            }
            number
        });
        if !matches!(timeout(wait, stored).await, Ok(Ok(()))) {
            queue.is_late.store(true, Ordering::Relaxed);
            write_to_local_log(section, &event, "not replicated yet").await;
        }
        Some(storing)
    }
}

impl SectionQueue {
    /// Retries until the event is stored, and returns its number. `notify` is signalled only if the first try succeeds.
    async fn store(&self, service: &dyn NodeService, command: &mut AuditCommand, notify: oneshot::Sender<()>) -> u64 {
        let mut notify = Some(notify);
        let _in_flight_permit = self.in_flight.acquire().await.expect("nobody closes it");
        loop {
            let deadline = Instant::now() + Duration::from_millis(DEADLINE_MS_MAX);
            let reply = service.submit(ShardId::SYSTEM, SystemCommand::Audit(command.clone()).into(), deadline).await;
            if let Ok(Reply::System(SystemReply::Audit(AuditReply(Some(number))))) = reply {
                self.is_late.store(false, Ordering::Relaxed);
                // The call may have stopped waiting.
                let _ = notify.map(|notify| notify.send(()));
                return number;
            }
            notify = None;
            command.is_resent |= matches!(reply, Err(ServiceError::Unknown));
            sleep(AUDIT_RETRY_BACKOFF).await;
        }
    }
}

/// Writes the event to this node's log, and waits until the line is flushed, unless standard error stalls. The logger
/// quotes and escapes each field, so none can forge a line.
async fn write_to_local_log(section: AuditSection, event: &AuditEvent, why: &str) {
    warn!(
        why,
        section = section.as_str(),
        request_id = event.request_id.as_str(),
        token = event.actor.token_name(),
        link = event.actor.link(),
        account = event.actor.account(),
        client = event.client.as_str(),
        method = event.method.as_str(),
        path = event.path.as_str(),
        about = ?event.about,
        outcome = event.outcome().as_str(),
        status = event.status,
        "audit event"
    );
    let until = Instant::now() + stderr::FLUSH_TIMEOUT;
    while stderr::is_writing() && Instant::now() < until {
        sleep(Duration::from_millis(1)).await;
    }
}
