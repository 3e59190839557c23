//! The pieces of a long message that several threads make while its client reads the earlier ones (ADR 0062).
//!
//! - Each has its memory before it is begun. The client owes it only once it is taken from here, because until
//!   then it may be the member that is slow.
//! - Each is a task, which uses its turn on a thread even if nobody polls the message.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_etcd_api::EtcdError;
use quorate_kv::Error;
use tokio::task::JoinHandle;
use tonic::Status;

use super::layout::Cut;
use crate::budget::Charge;
use crate::node::Node;
use crate::threads::{THREADS_PER_RESPONSE, Work};

/// Pieces in the order of their message. Those that still wait for a thread are given up when this is dropped.
#[derive(Default)]
pub(super) struct Ahead(VecDeque<JoinHandle<Made>>);

/// The outer error is that of a member that stops.
type Made = Result<Result<(Vec<u8>, Charge), Error>, Status>;

impl Ahead {
    /// The number of pieces to begin now. They are cut in batches, while each thread still has one to work on.
    pub(super) fn wanted(&self) -> usize {
        match self.0.len() {
            begun if begun <= *THREADS_PER_RESPONSE => 2 * *THREADS_PER_RESPONSE - begun,
            _ => 0,
        }
    }

    pub(super) fn begin(&mut self, node: &Arc<Node>, cut: Cut, charge: Charge) {
        let node = Arc::clone(node);
        let make = move || {
            let mut piece = Vec::new();
            cut.encode(&mut piece).map(|()| (piece, charge))
        };
        let task = async move { node.turn(Work::Bulk).await.run(make).await };
        self.0.push_back(tokio::spawn(task));
    }

    /// Waits for the first piece, if any was begun.
    pub(super) async fn next(&mut self) -> Option<Made> {
        let made = self.0.front_mut()?.await;
        self.0.pop_front();
        Some(made.unwrap_or_else(|_cancelled| Err(EtcdError::Stopped.into())))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Drop for Ahead {
    fn drop(&mut self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}
