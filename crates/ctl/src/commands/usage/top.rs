//! `top`: the busiest callers and prefixes of all members, their troubles, and their memory and disks.

use quorate_operations::terminal::{duration, output};

use super::{check_format, columns, list, number, print, size, text};
use crate::connection::Client;
use crate::failure::Failure;
use crate::print::Printer;
use crate::reports;
use clap::Args;
use futures::future::join_all;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// The arguments of `top`.
#[derive(Args)]
pub(in crate::commands) struct Top {
    /// Time window for the request statistics, up to 15m
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = span)]
    last: Duration,
    /// Maximum number of rows in each ranked table; does not apply to JSON output
    #[arg(long, value_name = "N", default_value_t = 10)]
    limit: usize,
    /// Show cluster events from the last week, such as restarts and leader elections, instead of usage statistics
    #[arg(long, conflicts_with_all = ["last", "limit"])]
    events: bool,
}

/// A row of a list in the report of a member.
struct Row<'a> {
    member: &'a Value,
    row: &'a Value,
}

impl Top {
    pub(in crate::commands) async fn run(self, client: &Client, printer: Printer) -> Result<(), Failure> {
        check_format(printer)?;
        let name = if self.events { "events" } else { "top" };
        let request = || json!({"seconds": self.last.as_secs()});
        // The member that is reached answers first, so that a lack of rights is one error.
        let own = reports::fetch(client, None, name, request()).await?;
        let status = reports::fetch(client, None, "status", json!({"brief": true})).await?;
        let others = list(&status["members"]).iter();
        let others = others.filter(|member| member["id"] != own["id"] && member["witness"] != true);
        let answers = others.map(async |member| {
            let id = u64::from_str_radix(&text(&member["id"]), 16).ok();
            (member, reports::fetch(client, id, name, request()).await)
        });
        let (answers, mut missing) = (join_all(answers).await, Vec::new());
        let mut members = vec![own];
        for (member, answer) in answers {
            match answer {
                Ok(report) => members.push(report),
                Err(failure) => {
                    let (name, error) = (text(&member["name"]), failure.message());
                    output::print_to_stderr(&format!(
                        "failed to get the usage report from member {name:?}: {error}"
                    ));
                    missing.push(json!({"id": member["id"], "name": member["name"], "error": error}));
                }
            }
        }
        members.sort_by_key(|member| text(&member["name"]));
        print(
            printer,
            &json!({"members": members, "missing": missing}),
            |report| match self.events {
                true => events(list(&report["members"])),
                false => self.sections(list(&report["members"])),
            },
        )
    }

    fn sections(&self, members: &[Value]) -> String {
        let mut notices = Vec::from_iter(rows(members, "/notices"));
        // All members have the same keys.
        let mut spaces = 0..;
        notices.retain(|notice| notice.row["kind"] != "space" || spaces.next() == Some(0));
        let notices = notices
            .iter()
            .map(|notice| format!("! {}.\n", notice.text("text")));
        let sections = [
            notices.collect(),
            self.callers(members, "WRITES/S", ["writes", "writeBytes"]),
            self.callers(members, "READS/S", ["reads", "readBytes"]),
            self.callers(members, "OTHER REQUESTS/S", ["others", ""]),
            self.prefixes(members),
            self.watchers(members),
            self.requests(members, "/slow", "SLOW"),
            self.requests(members, "/failed", "FAILED"),
            uses(members, "memory", "limitBytes"),
            uses(members, "disk", "freeBytes"),
            summary(members),
        ];
        Vec::from_iter(sections.into_iter().filter(|section| !section.is_empty())).join("\n")
    }

    /// The rows with the highest ranks as a table, or nothing if there are none.
    fn ranking(&self, header: &[&str], figures: usize, mut rows: Vec<(f64, Vec<String>)>) -> String {
        rows.sort_by(|(a, _), (b, _)| b.total_cmp(a));
        let rows = Vec::from_iter(rows.into_iter().take(self.limit).map(|(_, cells)| cells));
        match rows.is_empty() {
            true => String::new(),
            false => columns(header, figures, rows),
        }
    }

    fn callers(&self, members: &[Value], title: &str, [calls, bytes]: [&str; 2]) -> String {
        let rows = rows(members, "/callers").filter(|row| row.rate(calls) > 0.0);
        let rows = rows.map(|row| {
            let (calls, bytes) = (row.rate(calls), row.rate(bytes));
            let cells = [
                format!("{calls:.1}"),
                size(bytes),
                row.member(),
                row.caller(),
                row.text("prefix"),
            ];
            (calls * CALL_BYTES + bytes, cells.into())
        });
        self.ranking(
            &[title, "BYTES/S", "MEMBER", "CLIENT", "TOP PREFIX"],
            2,
            rows.collect(),
        )
    }

    fn prefixes(&self, members: &[Value]) -> String {
        let mut sums: BTreeMap<String, [f64; 3]> = BTreeMap::new();
        for row in rows(members, "/prefixes") {
            let [writes, reads, bytes] = sums.entry(row.text("prefix")).or_default();
            *writes += row.rate("writes");
            *reads += row.rate("reads");
            *bytes += row.rate("writeBytes") + row.rate("readBytes");
        }
        let rows = sums.into_iter().map(|(prefix, [writes, reads, bytes])| {
            let cells = vec![format!("{writes:.1}"), format!("{reads:.1}"), size(bytes), prefix];
            ((writes + reads) * CALL_BYTES + bytes, cells)
        });
        self.ranking(&["WRITES/S", "READS/S", "BYTES/S", "PREFIX"], 3, rows.collect())
    }

    fn watchers(&self, members: &[Value]) -> String {
        let rows = rows(members, "/watchers/lagging").map(|row| {
            let behind = row.number("revisionsBehind");
            let stalled = span_text(row.number("stalledSeconds"));
            (
                behind,
                vec![
                    behind.to_string(),
                    stalled,
                    row.member(),
                    row.caller(),
                    row.text("keys"),
                ],
            )
        });
        self.ranking(
            &["REVISIONS BEHIND", "STALLED", "MEMBER", "WATCHER", "KEYS"],
            2,
            rows.collect(),
        )
    }

    fn requests(&self, members: &[Value], path: &str, title: &str) -> String {
        let rows = rows(members, path).map(|row| {
            let cells = [
                row.number("count").to_string(),
                span_text(row.age()),
                format!("{} ms", row.number("millis")),
                row.member(),
                row.caller(),
                row.text("method"),
                row.text("key"),
                row.text("error"),
            ];
            (-row.age(), cells.into())
        });
        let header = [
            title, "AGE", "LATENCY", "MEMBER", "CLIENT", "METHOD", "KEY", "ERROR",
        ];
        self.ranking(&header, 3, rows.collect())
    }
}

fn rows<'a>(members: &'a [Value], path: &'a str) -> impl Iterator<Item = Row<'a>> {
    members.iter().flat_map(move |member| {
        let rows = member.pointer(path).map_or(&[][..], list);
        rows.iter().map(move |row| Row { member, row })
    })
}

impl Row<'_> {
    fn member(&self) -> String {
        text(&self.member["name"])
    }

    fn text(&self, field: &str) -> String {
        text(&self.row[field])
    }

    fn number(&self, field: &str) -> f64 {
        number(&self.row[field])
    }

    fn rate(&self, field: &str) -> f64 {
        self.number(field) / number(&self.member["seconds"]).max(1.0)
    }

    /// The seconds since its time, by the clock of its member.
    fn age(&self) -> f64 {
        (number(&self.member["now"]) - self.number("time")).max(0.0)
    }

    fn caller(&self) -> String {
        let caller = &self.row["caller"];
        let address = match (text(&caller["address"]), caller["port"].as_u64()) {
            (address, Some(port)) if address.contains(':') => format!("[{address}]:{port}"),
            (address, Some(port)) => format!("{address}:{port}"),
            (address, None) => address,
        };
        match [&caller["user"], &caller["certificate"]]
            .into_iter()
            .find(|name| name.is_string())
        {
            Some(name) => format!("{} at {address}", text(name)),
            None => address,
        }
    }
}

/// The uses of the memory or the disk, with a column for each member.
fn uses(members: &[Value], resource: &str, bound: &str) -> String {
    let row = |path: &str, label: String| {
        let figure = |member: &Value| member[resource].pointer(path).and_then(Value::as_f64);
        let figures = members
            .iter()
            .map(|member| figure(member).map_or("-".to_owned(), size));
        Vec::from_iter(figures.chain([label]))
    };
    let labels = members
        .iter()
        .find_map(|member| member[resource]["uses"].as_array());
    let labels = labels.into_iter().flatten().enumerate();
    let mut rows =
        Vec::from_iter(labels.map(|(index, used)| row(&format!("/uses/{index}/bytes"), text(&used["text"]))));
    rows.push(row("/usedBytes", "(total)".to_owned()));
    rows.push(row(
        &format!("/{bound}"),
        format!("({})", bound.trim_end_matches("Bytes")),
    ));
    let names = members.iter().map(|member| text(&member["name"]));
    let header = Vec::from_iter(names.chain([resource.to_uppercase()]));
    columns(
        &Vec::from_iter(header.iter().map(String::as_str)),
        members.len(),
        rows,
    )
}

fn summary(members: &[Value]) -> String {
    let sum = |field: &str| -> f64 {
        members
            .iter()
            .map(|member| number(&member["watchers"][field]))
            .sum()
    };
    format!(
        "Watchers: {}. Lagging watch streams: {}.\n{}",
        sum("watchers"),
        sum("laggingStreams"),
        last_backup(members)
    )
}

/// The newest backup that any member knows of, and any problem with the continuous backup.
fn last_backup(members: &[Value]) -> String {
    let problem = members
        .iter()
        .map(|member| &member["backupProblem"])
        .find(|problem| problem.is_string());
    let backups = members.iter().map(|member| Row {
        member,
        row: &member["lastBackup"],
    });
    let newest = backups
        .filter(|backup| backup.row.is_object())
        // A member that has not heard of the problem yet still reports the continuous backup.
        .filter(|backup| problem.is_none() || backup.row["continuous"] != true)
        .min_by(|a, b| a.age().total_cmp(&b.age()));
    let last = match newest {
        Some(backup) => format!("{} ago; {}", span_text(backup.age()), backup.text("text")),
        None if problem.is_some() => "unknown".to_owned(),
        None => "none".to_owned(),
    };
    let warning = problem.map(|problem| format!("Continuous backup problem: {}.\n", text(problem)));
    format!("Last backup: {last}.\n{}", warning.unwrap_or_default())
}

fn events(members: &[Value]) -> String {
    let mut events = Vec::from_iter(rows(members, "/events"));
    events.sort_by(|a, b| b.age().total_cmp(&a.age()));
    let row = |event: &Row<'_>| vec![span_text(event.age()), event.member(), event.text("text")];
    columns(
        &["AGE", "REPORTED BY", "EVENT"],
        1,
        events.iter().map(row).collect(),
    )
}

fn span_text(seconds: f64) -> String {
    duration::show(Duration::try_from_secs_f64(seconds.round()).unwrap_or_default())
}

fn span(text: &str) -> Result<Duration, String> {
    let span = Some(duration::parse(text)?).filter(|span| *span <= LONGEST);
    span.ok_or_else(|| {
        "the maximum is 15m, because members keep request statistics for only 15 minutes".to_owned()
    })
}

/// The bytes that weigh as much as a call, as in the server's order.
const CALL_BYTES: f64 = 16384.0;
const LONGEST: Duration = Duration::from_secs(15 * 60);
