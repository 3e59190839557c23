//! Describes the progress and the outcome of a recovery.

use super::show::{self, members, section};
use quorate::recovery::{Activity, FirstBackup, Outcome, Progress, Slot, Stage, Survey};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Reports each change, and repeats the current stage while it takes long.
pub(super) struct ProgressLines {
    started: Instant,
    last_line: String,
    last_printed: Instant,
    has_announced_leader: bool,
}

impl ProgressLines {
    pub(super) fn new() -> Self {
        Self {
            started: Instant::now(),
            last_line: String::new(),
            last_printed: Instant::now(),
            has_announced_leader: false,
        }
    }

    /// Returns the lines to print now.
    pub(super) fn update(&mut self, progress: Progress<'_>) -> Vec<String> {
        let mut lines = Vec::new();
        let is_serving =
            matches!(progress.stage, Stage::Joining(cluster) if progress.survey.is_serving(cluster));
        if is_serving && progress.plan.rebuild().is_some() && !self.has_announced_leader {
            self.has_announced_leader = true;
            lines.push("The new cluster accepts writes".to_owned());
        }

        let waiting = members(progress.waiting_for);
        let line = match progress.stage {
            Stage::Fencing => format!("Stopping {waiting}"),
            Stage::TakingOver => "Taking over the backup location, unless its owner objects".to_owned(),
            Stage::BackingUp(_) => "Waiting for the first backup".to_owned(),
            Stage::Building => format!("Creating the new cluster on {waiting}"),
            Stage::Joining(_) => format!("Waiting for {waiting} to join and catch up"),
            Stage::Switching(..) => format!("Moving the votes to {waiting}"),
            Stage::Done(_) | _ => "Done".to_owned(),
        };
        if line != self.last_line || self.last_printed.elapsed() >= REPEAT_INTERVAL {
            self.last_line.clone_from(&line);
            self.last_printed = Instant::now();
            lines.push(line);
        }
        let seconds = self.started.elapsed().as_secs_f64();
        lines
            .iter()
            .map(|line| format!("[{seconds:5.1}s] {line}"))
            .collect()
    }
}

/// Says what was achieved, where the old data is, and what remains to be done. `before` is the plan's survey.
pub(super) fn outcome(outcome: &Outcome, before: &Survey, data_dir: &Path) -> String {
    let cluster = outcome.cluster;
    let mut text = match outcome.plan.rebuild() {
        Some(rebuild) => format!("Recovered from {}.", show::label(&rebuild.source.id)),
        None => "The plan is complete.".to_owned(),
    };
    text += &if outcome.survey.is_serving(cluster) {
        format!(" Cluster {cluster} accepts writes.")
    } else {
        format!(" Cluster {cluster} will accept writes once you have started its members.")
    };
    text += match outcome.first_backup {
        Some(FirstBackup::Restorable) => " Its backup is current.",
        Some(FirstBackup::Uploading(_)) => " Its backup starts when its members do.",
        None if outcome.plan.takeover(before).is_some() => {
            "\nIt has NO backup yet, because the backup location was not taken over; see `quorate status`."
        }
        None => "",
    };
    let locations = old_data(outcome, before).into_iter().map(|(name, path)| {
        if name == before.local {
            format!("member {name:?}: {}", data_dir.join(path).display())
        } else {
            format!("member {name:?}: {} in its data directory", path.display())
        }
    });
    text += &section(
        "The old data was kept. Delete it when you no longer need it",
        locations,
    );
    let steps = remaining_steps(outcome)
        .into_iter()
        .map(|(name, step)| format!("member {name:?}: {step}"));
    text + &section("Remaining steps", steps)
}

/// Returns where each member keeps the data that it has given up, relative to its data directory.
pub(super) fn old_data(outcome: &Outcome, before: &Survey) -> BTreeMap<String, PathBuf> {
    let location = |name: &String| {
        let earlier = &before.reports.get(name)?.data;
        let (slot, _) = outcome.survey.reports.get(name)?.data.last_key_value()?;
        let is_new = *slot != Slot::Current && !earlier.contains_key(slot);
        is_new.then(|| (name.clone(), slot.path()))
    };
    outcome.plan.participants().iter().filter_map(location).collect()
}

/// Returns what to do on the machine of each member that is not running.
pub(super) fn remaining_steps(outcome: &Outcome) -> BTreeMap<&String, &'static str> {
    let survey = &outcome.survey;
    let step = |name| match survey.reports.get(name) {
        Some(report) => (report.activity == Activity::Stopped).then_some("start it with its usual command."),
        // The member may still have a replaced cluster's data, which only its own directory shows.
        None if outcome.plan.rebuild().is_none() => Some(
            "if it has missed an earlier recovery, run `quorate recover` on its machine first. Then start it \
             with its usual command.",
        ),
        None => Some(
            "start it with its usual command. If it has writes that the new cluster lacks, it waits until you run \
             `quorate recover` on its machine.",
        ),
    };
    survey
        .peers
        .keys()
        .filter_map(|name| Some((name, step(name)?)))
        .collect()
}

const REPEAT_INTERVAL: Duration = Duration::from_secs(10);
