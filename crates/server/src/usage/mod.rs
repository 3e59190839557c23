//! Who uses a member and for what, and what has happened to it. `quorate ctl top`, `quorate ctl du` and the dashboard
//! show these reports.
//!
//! - A member reports only about itself. Nothing here is replicated, and nothing here decides anything.
//! - Every table and list has a fixed bound, whatever clients send.
//! - A call pays for one update of `traffic`. All other work is done once a second, or when a report is asked for.
//! - Only the thread of `files` touches the disk. Nobody waits for it longer than a moment.
//! - Keys and callers are shown only to root. Values are never kept.

mod backup;
mod events;
mod files;
mod heavy;
mod history;
mod latencies;
mod notices;
mod resources;
mod sampler;
mod sizes;
mod text;
mod traffic;
mod troubles;
mod watchers;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use base64::prelude::{BASE64_STANDARD, Engine};
use parking_lot::Mutex;
use quorate_kv::Caller;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tonic::Status;

pub(crate) use latencies::Latencies;
pub(crate) use sampler::run;
pub(crate) use text::base64;
pub(crate) use traffic::{Client, CountedCall, KeyStart, Operation, Traffic};
pub(crate) use troubles::Trouble;
pub(crate) use watchers::WatchPosition;

use self::files::Files;
use self::history::{Event, History};
use self::notices::Notice;
use self::watchers::Watchers;
use crate::node::Node;
use crate::pages::verdict::unless_stuck;

/// What a member knows of its use and its past.
pub(crate) struct Usage {
    traffic: Arc<Traffic>,
    pub(crate) watchers: Watchers,
    history: Arc<Mutex<History>>,
    files: Files,
    /// The notices about clients, as of the last sample.
    notices: Mutex<Vec<Notice>>,
    /// The notice about the largest prefix, while space is short.
    space_notice: Mutex<Option<Notice>>,
    /// One walk through the index runs at a time.
    walks: Arc<Semaphore>,
}

impl Usage {
    /// Begins to read the history in a data directory, which the caller has locked.
    pub(crate) fn open(traffic: Arc<Traffic>, directory: Arc<quorate::storage::OsDisk>) -> Usage {
        let history = Arc::default();
        Usage {
            traffic,
            watchers: Watchers::default(),
            files: Files::open(directory, &history),
            history,
            notices: Mutex::default(),
            space_notice: Mutex::default(),
            walks: Arc::new(Semaphore::new(1)),
        }
    }

    fn note(&self, event: Event) {
        self.history.lock().add_event(event);
        self.files.save();
    }
}

/// Notes that a client has taken a whole backup of this size.
pub(crate) fn note_backup(node: &Node, revision: i64, bytes: u64) {
    let (id, size) = (node.replica().node(), text::size(bytes));
    let text = format!(
        "{} sent a snapshot backup to a client ({size}, revision {revision})",
        node.label_of(id)
    );
    node.usage.note(Event::new("backup", id, "", &text));
}

/// Makes the report `top`, `du`, `events` or `load` for a caller who has logged in. docs/6-reference/usage-reports.md describes their fields.
pub(crate) async fn report(
    node: &Arc<Node>,
    caller: &Caller,
    name: &str,
    request: &Value,
) -> Result<Value, Status> {
    let usage = &node.usage;
    let id = node.replica().node();
    let mut report = match name {
        "top" => {
            unless_stuck(node, node.check_root(caller)).await?;
            top(node, Duration::from_secs(number(request, "seconds", 10)?)).await
        }
        "du" => unless_stuck(node, sizes::report(node, caller, request)).await?,
        "events" => {
            let since = number(request, "since", 0)?;
            let is_root = unless_stuck(node, node.check_root(caller)).await.is_ok();
            usage.files.until_loaded().await;
            let history = usage.history.lock();
            let shown = |event: &&Event| event.time >= since && (is_root || !event.names_clients());
            json!({"events": Vec::from_iter(history.events().filter(shown)), "notSaved": history.not_saved})
        }
        "load" => {
            let (since, step) = (number(request, "since", 0)?, number(request, "step", 1)?);
            usage.files.until_loaded().await;
            json!({"samples": usage.history.lock().samples(step, since)})
        }
        _ => return Err(Status::not_found(format!("quorate: unknown report type {name}"))),
    };
    report["id"] = format!("{:x}", id.0).into();
    report["name"] = text::shown(node.name_of(id).as_bytes()).into();
    report["now"] = unix_time().into();
    Ok(report)
}

async fn top(node: &Arc<Node>, span: Duration) -> Value {
    let usage = &node.usage;
    let (memory, disk) = resources::report(node).await;
    let mut notices = usage.notices.lock().clone();
    notices.extend(usage.space_notice.lock().clone());
    let (slow, failed) = usage.traffic.troubles();
    let verdict = node.replica().health();
    let backup_problem = backup::problem(&verdict).map(|finding| finding.describe(|id| node.label_of(id)));
    let mut report = json!(usage.traffic.busiest(span));
    report["notices"] = json!(notices);
    report["slow"] = json!(slow);
    report["failed"] = json!(failed);
    report["watchers"] = json!(usage.watchers.report(node));
    report["memory"] = memory;
    report["disk"] = disk;
    report["lastBackup"] = json!(backup::last(node, &verdict));
    report["backupProblem"] = json!(backup_problem);
    report
}

/// A whole number in a request.
pub(crate) fn number(request: &Value, name: &str, default: u64) -> Result<u64, Status> {
    let number = request.get(name).map_or(Some(default), Value::as_u64);
    number.ok_or_else(|| {
        Status::invalid_argument(format!(
            "quorate: field \"{name}\" must be a non-negative integer"
        ))
    })
}

/// Bytes in a request, which has them in base64. A missing field is empty.
pub(crate) fn bytes(request: &Value, name: &str) -> Result<Vec<u8>, Status> {
    let text = request.get(name).map_or(Some(""), Value::as_str);
    let bytes = text.and_then(|text| BASE64_STANDARD.decode(text).ok());
    bytes.ok_or_else(|| Status::invalid_argument(format!("quorate: field \"{name}\" must be base64-encoded")))
}

/// The seconds since 1970 on this member's clock.
pub(crate) fn unix_time() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}
