//! Receives snapshots from the leader, one transfer at a time. Each chunk is loaded into the store, beside the current
//! state, as it arrives.
//!
//! Installing therefore takes only one small write, and the snapshot is never on the disk twice. A chunk may arrive
//! again if its response was lost. A transfer is dropped when another one replaces it or when the leader has been
//! silent for too long, and its rows are then deleted.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use onceward_core::cluster::MemberId;
use onceward_storage::{LoadedState, SnapshotInstall, StorageError};
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::SetOnce,
    time::{Instant, sleep},
};

use crate::{
    blocking::spawn_blocking_or_inline,
    frames::{SnapshotChunk, Transfer},
    state::ReplicaState,
};

/// A transfer is dropped if the leader sends nothing for this long. The leader stops retrying sooner than that.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) struct SnapshotReceiver {
    state: Arc<ReplicaState>,
    transfer: Arc<Mutex<Option<Arc<IncomingSnapshot>>>>,
}

/// A snapshot transfer that this member is receiving.
pub(crate) struct IncomingSnapshot {
    from: MemberId,
    transfer: Transfer,
    loading: Mutex<SnapshotLoadProgress>,
    is_installing: AtomicBool,
    installed: SetOnce<Result<Bytes, String>>,
}

struct SnapshotLoadProgress {
    /// The byte offset at which the next chunk must begin.
    offset: u64,
    /// Writes the chunks to the store. It is `None` once the transfer has failed or finished.
    install: Option<SnapshotInstall>,
    last_chunk_at: Instant,
}

impl IncomingSnapshot {
    fn loading(&self) -> MutexGuard<'_, SnapshotLoadProgress> {
        self.loading.lock()
    }

    fn load_chunk(&self, offset: u64, chunk: &Bytes) -> Result<(), String> {
        let mut loading = self.loading();
        loading.last_chunk_at = Instant::now();
        let end = offset.saturating_add(chunk.len() as u64);
        if end == loading.offset {
            return Ok(());
        }
        if offset != loading.offset {
            return Err(format!("a piece at {offset} of a snapshot, expected {}", loading.offset));
        }
        let mut install = loading.install.take().ok_or("this transfer of a snapshot has failed")?;
        install.load_chunk(chunk).map_err(|error| error.to_string())?;
        (loading.offset, loading.install) = (end, Some(install));
        Ok(())
    }

    /// Makes the loaded rows durable, after all chunks have arrived.
    fn finish(&self) -> Result<LoadedState, String> {
        let install = self.loading().install.take().ok_or("this transfer of a snapshot has failed")?;
        install.finish().map_err(|error: StorageError| error.to_string())
    }

    /// Passes the loaded state to `install`. That happens only once, even if the leader retries, and every call returns
    /// the same result. The work runs in a separate task, so it continues if the leader stops waiting.
    pub(crate) async fn install<F: Future<Output = Result<Bytes, String>> + Send + 'static>(
        self: Arc<Self>,
        install: impl FnOnce(LoadedState) -> F + Send + 'static,
    ) -> Result<Bytes, String> {
        if !self.is_installing.swap(true, Ordering::AcqRel) {
            let this = Arc::clone(&self);
            tokio::spawn(async move {
                let finishing = Arc::clone(&this);
                let outcome = match spawn_blocking_or_inline(move || finishing.finish()).await {
                    Ok(Ok(loaded)) => install(loaded).await,
                    Ok(Err(error)) => Err(error),
                    Err(error) => Err(error.to_string()),
                };
                this.installed.set(outcome).expect("it is installed once");
            });
        }
        self.installed.wait().await.clone()
    }
}

impl SnapshotReceiver {
    pub(crate) fn new(state: Arc<ReplicaState>) -> SnapshotReceiver {
        SnapshotReceiver { state, transfer: Arc::default() }
    }

    /// Loads a chunk. After an error the leader has to start the transfer again.
    pub(crate) async fn receive_chunk(&self, from: MemberId, chunk: SnapshotChunk) -> Result<(), String> {
        let receiving = match self.matching_transfer(from, &chunk.transfer) {
            Err(_) if chunk.offset == 0 => self.begin_transfer(from, chunk.transfer)?,
            expected => expected?,
        };
        // Loading may block on the disk, and it continues if the leader stops waiting.
        spawn_blocking_or_inline(move || receiving.load_chunk(chunk.offset, &chunk.bytes))
            .await
            .map_err(|error| error.to_string())?
    }

    /// Drops the transfer in progress, if there is one.
    pub(crate) fn abort_transfer(&self) {
        lock(&self.transfer).take();
    }

    /// Returns the transfer in progress if its sender is `from` and it matches `sent`.
    pub(crate) fn matching_transfer(&self, from: MemberId, sent: &Transfer) -> Result<Arc<IncomingSnapshot>, String> {
        let transfer = lock(&self.transfer);
        let receiving = transfer.as_ref().filter(|receiving| receiving.from == from && receiving.transfer == *sent);
        receiving.cloned().ok_or_else(|| "this transfer of a snapshot isn't under way".to_owned())
    }

    /// Begins a transfer. It replaces the current one, unless that comes from the leader of a later term.
    fn begin_transfer(&self, from: MemberId, transfer: Transfer) -> Result<Arc<IncomingSnapshot>, String> {
        let term = |transfer: &Transfer| transfer.vote.leader_id.term;
        if lock(&self.transfer).as_ref().is_some_and(|current| term(&current.transfer) > term(&transfer)) {
            return Err("a later leader sends a snapshot".to_owned());
        }
        let loading = SnapshotLoadProgress {
            offset: 0,
            install: Some(self.state.begin_install()),
            last_chunk_at: Instant::now(),
        };
        let receiving = Arc::new(IncomingSnapshot {
            from,
            transfer,
            loading: Mutex::new(loading),
            is_installing: AtomicBool::new(false),
            installed: SetOnce::new(),
        });
        *lock(&self.transfer) = Some(Arc::clone(&receiving));
        tokio::spawn(drop_when_idle(Arc::clone(&self.transfer), transfer));
        Ok(receiving)
    }
}

fn lock(transfer: &Mutex<Option<Arc<IncomingSnapshot>>>) -> MutexGuard<'_, Option<Arc<IncomingSnapshot>>> {
    transfer.lock()
}

async fn drop_when_idle(current: Arc<Mutex<Option<Arc<IncomingSnapshot>>>>, transfer: Transfer) {
    loop {
        sleep(IDLE_TIMEOUT).await;
        let receiving = lock(&current).clone().filter(|receiving| receiving.transfer == transfer);
        let Some(receiving) = receiving else { return };
        // If the lock is taken, a chunk is being loaded, so the leader isn't silent.
        let is_silent =
            receiving.loading.try_lock().is_some_and(|loading| loading.last_chunk_at.elapsed() >= IDLE_TIMEOUT);
        if is_silent {
            lock(&current).take_if(|receiving| receiving.transfer == transfer);
            return;
        }
    }
}
