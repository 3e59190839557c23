//! The versions of a backup, which several threads read and unpack while the earlier ones are sent (ADR 0062).

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_etcd_api::EtcdError;
use quorate_kv::{Backup, BackupBatch, BackupLimits, Version};
use tokio::task::JoinHandle;
use tonic::Status;

use crate::keyspace::machine::Query;
use crate::node::{Node, answer};
use crate::threads::THREADS_PER_RESPONSE;

/// One reading of a backup, from its beginning.
pub(super) struct Batches {
    node: Arc<Node>,
    /// The versions after those that are being read. `None` if there are none.
    rest: Option<Backup>,
    /// Parts of the backup in order. The next batch of each is being read.
    ahead: VecDeque<JoinHandle<Result<(Backup, BackupBatch), Status>>>,
}

impl Batches {
    pub(super) fn of(node: &Arc<Node>, backup: &Backup) -> Self {
        Self {
            node: Arc::clone(node),
            rest: Some(backup.clone()),
            ahead: VecDeque::new(),
        }
    }

    /// The next versions, which may be none. `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<Version>>, Status> {
        while self.ahead.len() <= *THREADS_PER_RESPONSE
            && let Some(rest) = &mut self.rest
        {
            let part = self.node.reader().await?.split_backup(rest, PART_BYTES);
            let reading = part.or_else(|| self.rest.take()).map(|part| self.begin(part));
            self.ahead.extend(reading);
        }
        let Some(first) = self.ahead.pop_front() else {
            return Ok(None);
        };
        let (part, batch) = first.await.map_err(|_cancelled| EtcdError::Stopped)??;
        if !batch.is_last {
            self.ahead.push_front(self.begin(part));
        }
        Ok(Some(batch.versions))
    }

    fn begin(&self, part: Backup) -> JoinHandle<Result<(Backup, BackupBatch), Status>> {
        let node = Arc::clone(&self.node);
        tokio::spawn(async move {
            let (part, batch) = answer!(
                node.read_local(Query::BackupBatch(part, LIMITS)).await?,
                BackupBatch
            );
            // etcdctl repeats a backup for ever if the code is Unavailable.
            let batch =
                batch.map_err(|error| Status::data_loss(crate::translate::refused(error).message()))?;
            let replaced = "quorate: the backup was aborted because this member installed a snapshot from \
                 another member; retry the backup";
            Ok((part, batch.ok_or_else(|| Status::aborted(replaced))?))
        })
    }
}

impl Drop for Batches {
    fn drop(&mut self) {
        self.ahead.iter().for_each(JoinHandle::abort);
    }
}

/// The bytes that a part has in the files. Most parts are one batch once they are unpacked.
const PART_BYTES: usize = 256 << 10;
const LIMITS: BackupLimits = BackupLimits {
    bytes: 2 << 20,
    scanned: 20_000,
};
