//! A watcher for services that wait for changes of keys themselves.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_etcd_api::etcdserverpb::WatchResponse;
use quorate_kv::{KeyRange, Revision, StreamId, WatchOutput, WatchSpec, WatchStart};
use tokio::sync::Notify;

use crate::node::Node;
use crate::translate;

/// A watcher with its own stream. It ends when it is dropped.
pub(super) struct KeyWatcher {
    node: Arc<Node>,
    stream: StreamId,
    woken: Arc<Notify>,
    fetched: VecDeque<WatchOutput>,
}

impl KeyWatcher {
    /// Watches `keys`, beginning with the changes of revision `from`.
    pub(super) fn start(node: &Arc<Node>, keys: KeyRange, from: Revision) -> KeyWatcher {
        let woken = Arc::new(Notify::new());
        let waker = Arc::clone(&woken);
        let mut hub = node.shared().watches.lock();
        let stream = hub.open_stream(Arc::new(move || waker.notify_one()));
        let spec = WatchSpec {
            start: WatchStart::At(from),
            ..WatchSpec::new(keys)
        };
        hub.create(stream, spec);
        drop(hub);
        KeyWatcher {
            node: Arc::clone(node),
            stream,
            woken,
            fetched: VecDeque::new(),
        }
    }

    /// The next response of the watcher. Returns `None` if it was canceled, because the history that it needs
    /// has been compacted.
    pub(super) async fn next(&mut self) -> Option<WatchResponse> {
        loop {
            if let Some(output) = self.fetched.pop_front() {
                let response = translate::watch_response(&self.node, output);
                return (!response.canceled).then_some(response);
            }
            self.fetched = self.node.shared().watches.lock().poll(self.stream).into();
            if self.fetched.is_empty() {
                self.woken.notified().await;
            }
        }
    }
}

impl Drop for KeyWatcher {
    fn drop(&mut self) {
        self.node.shared().watches.lock().close_stream(self.stream);
    }
}
