//! The time from fetching a response of a watch until its stream asks for the next one.

use std::time::Duration;

use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use super::register::{add, disk_histogram};

/// The histograms of etcd's loop that sends watch responses.
pub(crate) struct WatchLoop {
    events: Histogram,
    per_event: Histogram,
    /// Responses that create or cancel a watcher.
    pub(crate) control: Histogram,
    /// Notifications of progress.
    pub(crate) progress: Histogram,
}

impl WatchLoop {
    pub(super) fn new(r: &mut Registry) -> WatchLoop {
        let mut histogram = |name: &str, help: &str| {
            let name = format!("etcd_debugging_server_watch_send_loop_{name}_seconds");
            add(r, &name, help, disk_histogram())
        };
        WatchLoop {
            events: histogram(
                "watch_stream_duration",
                "Latency of sending a watch response that contains events, in seconds",
            ),
            per_event: histogram(
                "watch_stream_duration_per_event",
                "Latency of sending a watch response divided by its number of events, in seconds",
            ),
            control: histogram(
                "control_stream_duration",
                "Latency of sending a watch creation or cancellation response, in seconds",
            ),
            progress: histogram(
                "progress_duration",
                "Latency of sending a watch progress notification, in seconds",
            ),
        }
    }

    /// Records a response with this many events.
    pub(crate) fn observe_events(&self, took: Duration, events: usize) {
        self.events.observe(took.as_secs_f64());
        let events = f64::from(u32::try_from(events).unwrap_or(u32::MAX));
        self.per_event.observe(took.as_secs_f64() / events);
    }
}
