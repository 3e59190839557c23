//! Notices a state machine that hangs in one command, and tells the operator how to get past it.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use quorate_node::apply::CurrentCommand;

use crate::CommandId;

/// Waits until `has_ended` is disconnected. Returns a message instead if one command takes too long.
pub(crate) fn wait_or_describe(current: &CurrentCommand, has_ended: &Receiver<!>) -> Option<String> {
    loop {
        let entry = current.entry();
        if has_ended.recv_timeout(HUNG_AFTER) == Err(RecvTimeoutError::Disconnected) {
            return None;
        }
        if let Some(entry) = entry.filter(|_| entry == current.entry()) {
            let advice = if current.is_long_write() {
                ". It has a long write, which is canceled automatically if it exceeds the embedded store's limit".to_owned()
            } else {
                skip_advice(current.id())
            };
            return Some(format!(
                "the state machine is still applying entry {entry}{advice}"
            ));
        }
    }
}

/// Logs a warning if a command of a replay hangs, until the result is dropped.
pub(crate) fn watch_replay(current: CurrentCommand) -> Sender<!> {
    let (running, has_ended) = mpsc::channel();
    let watch = move || {
        if let Some(message) = wait_or_describe(&current, &has_ended) {
            tracing::warn!("{message}");
        }
    };
    // The replay works without this thread, which ends together with it.
    let _ = std::thread::Builder::new()
        .name("replay-watch".to_owned())
        .spawn(watch);
    running
}

/// Returns the sentence that follows the error of a command that the state machine has failed at.
pub(crate) fn skip_advice(command: Option<CommandId>) -> String {
    let advice = |command| {
        format!(
            ". If no member has ever applied this command, you can skip it: pass its ID {command} to \
             `--skip-command` or `Config::skip_command` on all members"
        )
    };
    command.map(advice).unwrap_or_default()
}

/// A shutdown waits up to twice this time, which is still within the grace period of Kubernetes.
const HUNG_AFTER: Duration = Duration::from_secs(10);
