//! Formats the status for a terminal.

use super::members::{DataSummary, Member};
use super::problems::Problem;
use super::report::{Backup, Certificate, Cluster, Report, State};
use super::warnings::Warning;
use comfy_table::{Table, presets};
use quorate::health::{Size, Span};
use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

pub(super) fn render(report: &Report) -> String {
    let mut lines = vec![headline(report), cluster(&report.cluster), String::new()];
    lines.extend(table(report));
    lines.push(String::new());
    lines.push(format!("Continuous backup: {}", backup(&report.backup)));
    if let Some(migration) = &report.migration {
        lines.push(format!("Live migration: {}", migration.summary));
    }
    lines.extend(report.certificates.first().map(certificate));
    // Problems come last, so that the next step in an outage stays on the screen.
    lines.extend(report.warnings.iter().flat_map(warning));
    lines.extend(problems(&report.problems));
    if !report.notes.is_empty() {
        lines.push(String::new());
        lines.extend(report.notes.iter().map(|note| format!("Note: {note}.")));
    }
    // Much of the text comes from other machines, and must not control the terminal.
    lines
        .iter()
        .map(|line| line.replace(char::is_control, " ") + "\n")
        .collect()
}

fn headline(report: &Report) -> String {
    let tolerance = match report.failures_tolerated {
        None => String::new(),
        Some(0) if report.state == State::Healthy => {
            ", but has too few voting members to tolerate a failure".to_owned()
        }
        Some(0) => ", but cannot tolerate another member failure".to_owned(),
        Some(1) => ", and tolerates 1 more member failure".to_owned(),
        Some(count) => format!(", and tolerates {count} more member failures"),
    };
    let service = if report.accepts_writes == Some(false) {
        "is a read-only replica"
    } else {
        "accepts writes"
    };
    match report.state {
        State::Healthy => format!("Healthy: the cluster {service}{tolerance}."),
        State::Degraded => format!("Degraded: the cluster {service}{tolerance}."),
        State::Unavailable => "Unavailable: no reachable member accepts writes.".to_owned(),
        State::SplitBrain => {
            "Split brain: the members have diverged, and the writes of one side will be lost.".to_owned()
        }
        State::Unknown => "Unknown: no member could be asked whether the cluster accepts writes.".to_owned(),
    }
}

fn cluster(cluster: &Cluster) -> String {
    format!(
        "Cluster: {}, examined from {}, selected by {}",
        cluster.id.as_deref().unwrap_or("unknown ID"),
        cluster.examined_from,
        cluster.selected_by
    )
}

fn table(report: &Report) -> Vec<String> {
    let shows_data =
        report.state != State::Healthy && report.members.iter().any(|member| member.data.is_some());
    let columns = if shows_data {
        COLUMNS.len()
    } else {
        COLUMNS.len() - 1
    };
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(&COLUMNS[..columns]);
    for member in &report.members {
        table.add_row(&cells(member)[..columns]);
    }
    table.lines().map(|line| line.trim().to_owned()).collect()
}

fn cells(member: &Member) -> [String; COLUMNS.len()] {
    let cells = [
        Some(member.name.clone()),
        member.role.clone(),
        Some(member.state.to_owned()),
        member.lag_entries.map(|lag| lag.to_string()),
        member.free_bytes.map(|bytes| Size(bytes).to_string()),
        member.version.clone(),
        member.data.as_ref().map(data),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}

fn data(data: &DataSummary) -> String {
    match (&data.cluster_id, &data.last_entry) {
        (Some(cluster), Some(last)) => format!("{}, cluster {cluster}, entry {last}", data.condition),
        _ => data.condition.to_owned(),
    }
}

fn backup(backup: &Backup) -> String {
    if let Some(last) = &backup.last_entry {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let age = backup.written.map(|time| {
            format!(
                ", written {} ago",
                Span(now.saturating_sub(Duration::from_secs(time)))
            )
        });
        return format!("ends at entry {last}{}", age.unwrap_or_default());
    }
    let lag = backup
        .lag_seconds
        .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    match (lag, backup.configured) {
        (Some(Duration::ZERO), _) => "up to date".to_owned(),
        (Some(lag), _) => format!("{} behind", Span(lag)),
        (None, Some(true)) => "age unknown".to_owned(),
        (None, Some(false)) => "not configured".to_owned(),
        (None, None) => "none reported".to_owned(),
    }
}

fn certificate(first: &Certificate) -> String {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let expiry = Duration::from_secs(u64::try_from(first.expires).unwrap_or(0));
    let distance = Span(expiry.abs_diff(now));
    let when = if expiry < now {
        format!("expired {distance} ago")
    } else {
        format!("expires in {distance}")
    };
    format!(
        "Certificates: the first {when} ({} of {:?})",
        first.description, first.member
    )
}

fn warning(warning: &Warning) -> Vec<String> {
    let names = Vec::from_iter(warning.members.iter().map(|name| format!("{name:?}")));
    let members = match names.as_slice() {
        [] => String::new(),
        [name] => format!(" (member {name})"),
        names => format!(" (members {})", names.join(", ")),
    };
    let mut lines = vec![String::new(), format!("Warning: {}{members}.", warning.text)];
    lines.extend(warning.details.iter().map(|detail| format!("  - {detail}")));
    lines.push(format!("To fix: {}", warning.advice));
    lines
}

/// Groups the problems that have the same next step.
fn problems(problems: &[Problem]) -> Vec<String> {
    let mut lines = Vec::new();
    let mut shown = BTreeSet::new();
    for advice in problems
        .iter()
        .map(|problem| &problem.advice)
        .filter(|advice| shown.insert(*advice))
    {
        lines.push(String::new());
        let group = problems.iter().filter(|problem| problem.advice == *advice);
        for problem in group.clone() {
            lines.push(format!("Problem: {}.", problem.text));
            lines.extend(problem.details.iter().map(|detail| format!("  - {detail}")));
        }
        lines.push(format!("Next step: {advice}"));
        for suggestion in group.flat_map(|problem| &problem.commands) {
            lines.push(String::new());
            lines.push(format!("{}:", suggestion.purpose));
            lines.push(format!("  {}", suggestion.command));
        }
    }
    lines
}

const COLUMNS: [&str; 7] = ["MEMBER", "ROLE", "STATE", "LAG", "FREE", "VERSION", "DATA"];
