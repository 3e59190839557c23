//! Log lines in JSON with the fields of etcd's: `level`, `ts`, `caller`, `msg`, then the event's own.

use quorate_server::archive::rfc3339;
use serde::Serialize;
use serde::ser::{SerializeMap, Serializer};
use serde_json::Value;
use std::fmt;
use std::time::SystemTime;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// Writes an event as one line.
pub(super) struct JsonLines;

impl<S, N> FormatEvent<S, N> for JsonLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut line = Line {
            level: level(*event.metadata().level()),
            // The time in UTC, to the millisecond as in etcd's logs.
            ts: rfc3339(SystemTime::now()),
            caller: caller(event.metadata().file(), event.metadata().line()),
            msg: String::new(),
            fields: Vec::new(),
        };
        event.record(&mut line);
        let line = serde_json::to_string(&line).map_err(|_| fmt::Error)?;
        writeln!(writer, "{line}")
    }
}

struct Line {
    level: &'static str,
    ts: String,
    caller: String,
    msg: String,
    fields: Vec<(&'static str, Value)>,
}

impl Serialize for Line {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("level", self.level)?;
        map.serialize_entry("ts", &self.ts)?;
        map.serialize_entry("caller", &self.caller)?;
        map.serialize_entry("msg", &self.msg)?;
        for (name, value) in &self.fields {
            map.serialize_entry(name, value)?;
        }
        map.end()
    }
}

impl Visit for Line {
    fn record_f64(&mut self, field: &Field, value: f64) {
        self.fields.push((field.name(), value.into()));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.fields.push((field.name(), value.into()));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.fields.push((field.name(), value.into()));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.fields.push((field.name(), value.into()));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => value.clone_into(&mut self.msg),
            name => self.fields.push((name, value.into())),
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

fn level(level: Level) -> &'static str {
    match level {
        Level::ERROR => "error",
        Level::WARN => "warn",
        Level::INFO => "info",
        _ => "debug",
    }
}

/// The source location of a log call, with only the last directory of its path: `server/node.rs:42`.
fn caller(file: Option<&str>, line: Option<u32>) -> String {
    let file = file.unwrap_or_default().replace("/src/", "/");
    let folders = file.rmatch_indices('/').nth(1);
    let short = folders.map_or(file.as_str(), |(at, _)| &file[at + 1..]);
    format!("{short}:{}", line.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_etcds_fields_first() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt()
            .with_writer(file.reopen().unwrap())
            .event_format(JsonLines)
            .finish();
        tracing::subscriber::with_default(subscriber, || {
            tracing::warn!(name = %"a", count = 5, "it is \"so\"");
        });
        let text = std::fs::read_to_string(&file).unwrap();
        let (head, rest) = text.split_once(r#","caller":"#).unwrap();
        let time = head.strip_prefix(r#"{"level":"warn","ts":""#).unwrap();
        assert!(time.len() == 25 && time.ends_with("Z\""), "{time}");
        let (caller, rest) = rest.split_once(',').unwrap();
        assert!(caller.starts_with("\"logging/json.rs:"), "{caller}");
        assert_eq!(
            rest,
            concat!(r#""msg":"it is \"so\"","name":"a","count":5}"#, "\n")
        );
        assert_eq!(caller_of("crates/server/src/node.rs"), "server/node.rs:7");
        assert_eq!(caller_of("/x/registry/h2-0.4/src/codec/mod.rs"), "codec/mod.rs:7");
        assert_eq!(caller_of("main.rs"), "main.rs:7");
    }

    fn caller_of(file: &str) -> String {
        caller(Some(file), Some(7))
    }
}
