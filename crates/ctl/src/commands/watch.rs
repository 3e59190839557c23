//! `watch`: shows events of keys as they happen. The watches come from the command line, or from lines that
//! are typed while it runs.
//!
//! - All watches of one command share a stream. If its server fails they go on at the next endpoint, each
//!   after the last event that it has seen.
//! - A watch from a compacted revision ends with a message.

use crate::args::{self, Keys};
use crate::connection::{Client, RETRY_PAUSE, watch};
use crate::definition::with_go_booleans_everywhere;
use crate::failure::{Failure, code, is_unavailable};
use crate::print::json::{self, Object};
use crate::print::text::{Text, quote};
use crate::print::{Printer, Report};
use crate::{usage_error, words};
use clap::{Args, FromArgMatches};
use prost::Message;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::watch_request::RequestUnion;
use quorate_etcd_api::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use quorate_etcd_api::mvccpb::Event;
use quorate_operations::terminal::output;
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt;
use std::process::{Command, ExitStatus};
use std::{env, io};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::time::sleep;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Request, Status, Streaming};

/// The arguments of `watch`.
#[derive(Args)]
pub(crate) struct Watch {
    /// Key to watch, or a key range from KEY (inclusive) to RANGE_END (exclusive)
    #[arg(value_name = "KEY [RANGE_END]")]
    words: Vec<OsString>,
    /// Command to run for each watch event; the event is passed in the environment variables
    /// ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY, ETCD_WATCH_VALUE and ETCD_WATCH_REVISION
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    /// Run interactively, reading `watch` and `progress` commands from standard input
    #[arg(short, long)]
    interactive: bool,
    /// Watch all keys that have KEY as a prefix
    #[arg(long)]
    prefix: bool,
    /// Revision to start watching from; 0 means watch only future changes
    #[arg(
        long,
        value_name = "REVISION",
        default_value_t = 0,
        allow_negative_numbers = true
    )]
    rev: i64,
    /// Also print the previous key-value pair for each event
    #[arg(long)]
    prev_kv: bool,
    /// Request periodic watch progress notifications from the server
    #[arg(long)]
    progress_notify: bool,
}

/// A watch, and the command to run for its events.
struct Watching {
    create: WatchCreateRequest,
    command: Vec<OsString>,
}

/// A line that was typed.
enum Line {
    Watch(Watching),
    Progress,
}

impl Watch {
    pub(super) async fn run(&self, client: &Client, printer: Printer) -> Result<(), Failure> {
        printer.has_no_table()?;
        let (sender, lines) = mpsc::unbounded_channel();
        if self.interactive {
            read_lines(sender);
        } else {
            // The sender is kept until the watch has ended: a closed channel means the end of standard input.
            let ends_with_separator = env::args_os().next_back().is_some_and(|word| word == "--");
            let variable = |name: &str| env::var_os(name).filter(|value| !value.is_empty());
            let _ = sender.send(Line::Watch(self.watching(ends_with_separator, variable)?));
        }
        let session = Session {
            client,
            printer,
            lines,
            watches: BTreeMap::new(),
            last_id: 0,
            is_single: !self.interactive,
        };
        session.run().await
    }

    fn watching(
        &self,
        ends_with_separator: bool,
        variable: impl Fn(&str) -> Option<OsString>,
    ) -> Result<Watching, Failure> {
        if ends_with_separator && self.command.is_empty() {
            let message = "bad number of arguments (found separator --, but no commands)";
            return Err(Failure::arguments(message));
        }
        let named = variable("ETCDCTL_WATCH_KEY");
        let words: Vec<OsString> = match named {
            Some(key) if self.words.is_empty() => [Some(key), variable("ETCDCTL_WATCH_RANGE_END")]
                .into_iter()
                .flatten()
                .collect(),
            Some(_) | None => self.words.clone(),
        };
        let keys = match (words.as_slice(), self.prefix) {
            ([_, _], true) => {
                return Err(Failure::arguments(
                    "`range_end` and `--prefix` are mutually exclusive",
                ));
            }
            ([key], true) => Keys::prefixed(args::bytes(key)),
            ([key], false) => Keys::one(args::bytes(key)),
            ([key, end], false) => Keys {
                key: args::bytes(key),
                range_end: args::bytes(end),
            },
            _ => return Err(Failure::arguments("bad number of arguments")),
        };
        let create = WatchCreateRequest {
            key: keys.key,
            range_end: keys.range_end,
            start_revision: self.rev,
            prev_kv: self.prev_kv,
            progress_notify: self.progress_notify,
            ..WatchCreateRequest::default()
        };
        Ok(Watching {
            create,
            command: self.command.clone(),
        })
    }
}

/// Reads lines from standard input in a thread of its own, which ends with the process.
fn read_lines(sender: UnboundedSender<Line>) {
    std::thread::spawn(move || {
        for line in io::stdin().lines().map_while(Result::ok) {
            match parse_line(&line) {
                Ok(line) => {
                    if sender.send(line).is_err() {
                        return;
                    }
                }
                Err(complaint) => eprint_line(&complaint),
            }
        }
    });
}

fn parse_line(line: &str) -> Result<Line, String> {
    let line = line.trim();
    let invalid = |reason: &str| format!("Invalid command {line} ({reason})");
    let words = words::split(line).ok_or_else(|| invalid(words::BAD_QUOTES))?;
    match words.split_first() {
        None => Err(format!("Invalid command: {line} (watch and progress supported)")),
        Some((first, [])) if first == "progress" => Ok(Line::Progress),
        Some((first, rest)) if first == "watch" => {
            if rest.is_empty() && env::var_os("ETCDCTL_WATCH_KEY").is_none() {
                return Err(invalid("command type or key is not provided"));
            }
            let command = with_go_booleans_everywhere(Watch::augment_args(clap::Command::new("watch")));
            let matches = command.no_binary_name(true).try_get_matches_from(rest);
            let watch = matches.and_then(|matches| Watch::from_arg_matches(&matches));
            let watch = watch.map_err(|error| invalid(&usage_error::reason(&error)))?;
            let ends_with_separator = rest.last().is_some_and(|word| word == "--");
            let watching = watch.watching(ends_with_separator, |name| env::var_os(name));
            watching
                .map(Line::Watch)
                .map_err(|failure| invalid(failure.message()))
        }
        Some(_) => Err(invalid("only support watch")),
    }
}

/// The watches of a command.
struct Session<'a> {
    client: &'a Client,
    printer: Printer,
    lines: UnboundedReceiver<Line>,
    /// The watches that have not ended, by their ids.
    watches: BTreeMap<i64, Watching>,
    last_id: i64,
    /// True if the command ends with its only watch.
    is_single: bool,
}

impl Session<'_> {
    async fn run(mut self) -> Result<(), Failure> {
        loop {
            let status = self.follow().await?;
            fail_over(self.client, status).await?;
        }
    }

    /// Watches over one stream until it breaks, and returns the status that it broke with.
    async fn follow(&mut self) -> Result<Status, Failure> {
        let (sender, requests) = mpsc::unbounded_channel();
        for watching in self.watches.values() {
            send(&sender, RequestUnion::CreateRequest(watching.create.clone()));
        }
        let mut opening = std::pin::pin!(open(self.client, requests));
        let mut stream = loop {
            tokio::select! {
                opened = &mut opening => match opened? {
                    Ok(stream) => break stream,
                    Err(status) => return Ok(status),
                },
                line = self.lines.recv() => self.on_line(line, &sender)?,
            }
        };
        loop {
            tokio::select! {
                message = stream.message() => match message {
                    Ok(Some(response)) => self.on_response(response)?,
                    Ok(None) => return Ok(Status::unavailable("the watch stream was closed")),
                    Err(status) => return Ok(status),
                },
                line = self.lines.recv() => self.on_line(line, &sender)?,
            }
        }
    }

    fn on_line(&mut self, line: Option<Line>, sender: &UnboundedSender<WatchRequest>) -> Result<(), Failure> {
        match line {
            Some(Line::Watch(mut watching)) => {
                self.last_id += 1;
                watching.create.watch_id = self.last_id;
                send(sender, RequestUnion::CreateRequest(watching.create.clone()));
                self.watches.insert(self.last_id, watching);
                Ok(())
            }
            Some(Line::Progress) => {
                send(sender, RequestUnion::ProgressRequest(WatchProgressRequest {}));
                Ok(())
            }
            None => Err(Failure::with(
                code::INVALID_INPUT,
                "error reading watch request line: EOF",
            )),
        }
    }

    fn on_response(&mut self, response: WatchResponse) -> Result<(), Failure> {
        // With the id -1 it answers a request for progress, and is about all watches.
        let ids: Vec<i64> = match response.watch_id {
            -1 => self.watches.keys().copied().collect(),
            id => vec![id],
        };
        for id in ids {
            let Some(watching) = self.watches.get_mut(&id) else {
                continue;
            };
            let revision = response.header.as_ref().map_or(0, |header| header.revision);
            advance(&mut watching.create, &response, revision);
            if response.created && !response.canceled {
                continue;
            }
            let command = watching.command.clone();
            if response.canceled {
                self.watches.remove(&id);
                eprint_line(&format!("watch was canceled ({})", reason(&response)));
            } else if response.events.is_empty() && revision != 0 {
                output::print(&format!("progress notify: {revision}\n"))?;
            }
            self.printer.stream(&response)?;
            if !command.is_empty() {
                for event in &response.events {
                    run_command(&command, event)?;
                }
            }
            if response.canceled && self.is_single {
                let message = "watch is canceled by the server";
                return Err(Failure::with(code::INTERRUPTED, message));
            }
        }
        Ok(())
    }
}

/// Moves the start of a watch behind what it has seen, so that it can be created again without a gap.
fn advance(create: &mut WatchCreateRequest, response: &WatchResponse, revision: i64) {
    let seen = match response.events.last().and_then(|event| event.kv.as_ref()) {
        Some(kv) => kv.mod_revision,
        // A watch from a given revision has seen nothing when it is created. One without begins after the
        // revision of its creation.
        None if response.created && create.start_revision != 0 => return,
        None => revision,
    };
    create.start_revision = create.start_revision.max(seen.saturating_add(1));
}

/// The reason why a watch was cancelled, as etcd's Go client words it.
fn reason(response: &WatchResponse) -> String {
    let status = match (response.compact_revision, response.cancel_reason.as_str()) {
        (0, "") => Status::new(EtcdError::FutureRev.code(), EtcdError::FutureRev.message()),
        // The watch was refused at its creation.
        (0, reason) if response.created => return reason.to_owned(),
        (0, reason) => Status::failed_precondition(reason),
        (_, _) => Status::new(EtcdError::Compacted.code(), EtcdError::Compacted.message()),
    };
    crate::failure::text(&status)
}

fn eprint_line(line: &str) {
    // There is no other place to say that standard error is gone.
    let _ = io::Write::write_fmt(&mut io::stderr(), format_args!("{line}\n"));
}

fn send(sender: &UnboundedSender<WatchRequest>, union: RequestUnion) {
    let request = WatchRequest {
        request_union: Some(union),
    };
    // A stream that broke is noticed where its answers are read; the watches are then created again.
    let _ = sender.send(request);
}

/// Opens a stream of watches. The inner error is the server's refusal, or a broken connection.
async fn open(
    client: &Client,
    requests: UnboundedReceiver<WatchRequest>,
) -> Result<Result<Streaming<WatchResponse>, Status>, Failure> {
    let service = client.service().await?;
    let mut request = Request::new(UnboundedReceiverStream::new(requests));
    let metadata = request.metadata_mut();
    metadata.insert("hasleader", AsciiMetadataValue::from_static("true"));
    let opened = watch(service).watch(request).await;
    Ok(opened.map(tonic::Response::into_inner))
}

/// A stream of changes to some keys.
pub(super) struct Changes<'a> {
    client: &'a Client,
    /// True if the watch has ended because its next revision was compacted, so that it cannot be resumed.
    pub(super) is_compacted: bool,
    stream: Streaming<WatchResponse>,
    /// The stream of requests, which must stay open.
    _requests: UnboundedSender<WatchRequest>,
}

impl<'a> Changes<'a> {
    /// Watches `keys` from a revision on. `None` if the server is not available: try again then.
    ///
    /// # Errors
    ///
    /// If the server refuses the watch.
    pub(super) async fn of(client: &'a Client, keys: Keys, from: i64) -> Result<Option<Self>, Failure> {
        let (sender, requests) = mpsc::unbounded_channel();
        let create = WatchCreateRequest {
            key: keys.key,
            range_end: keys.range_end,
            start_revision: from,
            ..WatchCreateRequest::default()
        };
        send(&sender, RequestUnion::CreateRequest(create));
        match open(client, requests).await? {
            Ok(stream) => Ok(Some(Self {
                client,
                is_compacted: false,
                stream,
                _requests: sender,
            })),
            Err(status) => fail_over(client, status).await.map(|()| None),
        }
    }

    /// The next changes, or `None` if the watch has ended and must be created again.
    ///
    /// # Errors
    ///
    /// If the server refuses to show them.
    pub(super) async fn next(&mut self) -> Result<Option<WatchResponse>, Failure> {
        let status = loop {
            match self.stream.message().await {
                Ok(Some(response)) if response.canceled && response.compact_revision == 0 => {
                    return Err(Failure::error(reason(&response)));
                }
                Ok(Some(response)) if response.canceled => {
                    self.is_compacted = true;
                    return Ok(None);
                }
                Ok(Some(response)) if response.events.is_empty() => {}
                Ok(Some(response)) => return Ok(Some(response)),
                Ok(None) => break Status::unavailable("the watch stream was closed"),
                Err(status) => break status,
            }
        };
        fail_over(self.client, status).await.map(|()| None)
    }
}

/// Moves to the next endpoint after a watch stream has failed. Returns the error if a retry would not help.
async fn fail_over(client: &Client, status: Status) -> Result<(), Failure> {
    // etcd cancels its streams when it shuts down.
    if !is_unavailable(&status) && !matches!(status.code(), Code::Cancelled | Code::Internal) {
        return Err(status.into());
    }
    client.leave(&status);
    sleep(RETRY_PAUSE).await;
    Ok(())
}

/// Runs the command of a watch for an event.
fn run_command(command: &[OsString], event: &Event) -> Result<(), Failure> {
    let Some((program, arguments)) = command.split_first() else {
        return Ok(());
    };
    let kv = event.kv.clone().unwrap_or_default();
    let mut child = Command::new(program);
    child
        .args(arguments)
        .stdin(std::process::Stdio::null())
        .env("ETCD_WATCH_REVISION", kv.mod_revision.to_string())
        .env(
            "ETCD_WATCH_EVENT_TYPE",
            quote(event.r#type().as_str_name().as_bytes()),
        )
        .env("ETCD_WATCH_KEY", quote(&kv.key))
        .env("ETCD_WATCH_VALUE", quote(&kv.value));
    let reason = match tokio::task::block_in_place(|| child.status()) {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => exit_text(status),
        Err(error) => start_text(program, &error),
    };
    let words: Vec<String> = command
        .iter()
        .map(|word| quote(&word.clone().into_vec()))
        .collect();
    eprint_line(&format!("command [{}] error ({reason})", words.join(" ")));
    Err(Failure::Silent(code::ERROR))
}

/// The end of a process in Go's words, such as `exit status 1`.
pub(super) fn exit_text(status: ExitStatus) -> String {
    match status.code() {
        Some(code) => format!("exit status {code}"),
        None => status.to_string(),
    }
}

/// The reason why a process could not be started, in Go's words.
pub(super) fn start_text(program: &OsStr, error: &io::Error) -> String {
    let program = quote(program.as_encoded_bytes());
    match error.kind() == io::ErrorKind::NotFound {
        true => format!("exec: {program}: executable file not found in $PATH"),
        false => format!("exec: {program}: {error}"),
    }
}

impl Report for WatchResponse {
    fn simple(&self, text: &mut Text) {
        for event in &self.events {
            text.line(event.r#type().as_str_name());
            event.prev_kv.iter().for_each(|kv| text.key_value(kv));
            event.kv.iter().for_each(|kv| text.key_value(kv));
        }
    }

    fn fields(&self, text: &mut Text) {
        text.header(self.header);
        for event in &self.events {
            text.field("Type", event.r#type().as_str_name());
            event
                .prev_kv
                .iter()
                .for_each(|kv| text.key_value_fields("Prev", kv));
            event.kv.iter().for_each(|kv| text.key_value_fields("", kv));
        }
    }

    fn json(&self, _: bool) -> String {
        let event = |event: &Event| {
            Object::new()
                .number("type", event.r#type)
                .maybe("kv", event.kv.as_ref().map(json::key_value))
                .maybe("prev_kv", event.prev_kv.as_ref().map(json::key_value))
                .end()
        };
        Object::new()
            .header("Header", self.header)
            .always("Events", json::list(self.events.iter().map(event)))
            .always("CompactRevision", self.compact_revision)
            .always("Canceled", self.canceled)
            .always("Created", self.created)
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        let shown = WatchResponse {
            watch_id: 0,
            cancel_reason: String::new(),
            ..self.clone()
        };
        Some(shown.encode_to_vec())
    }
}

/// Parses a typed line. The error is the message for the user.
#[cfg(test)]
pub(super) fn check_line(line: &str) -> Result<(), String> {
    parse_line(line).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(text: &str) -> Result<Watching, String> {
        match parse_line(text)? {
            Line::Watch(watching) => Ok(watching),
            Line::Progress => Err("progress".to_string()),
        }
    }

    #[test]
    fn lines_are_watches_with_their_flags_and_commands() {
        let watching = line("watch --prefix --rev 7 'a b' -- echo \"x y\"").unwrap();
        assert_eq!(watching.create.key, &b"a b"[..]);
        assert_eq!(watching.create.range_end, &b"a c"[..]);
        assert_eq!(watching.create.start_revision, 7);
        assert_eq!(watching.command, ["echo", "x y"]);
        let watching = line("watch a b --prev-kv=true").unwrap();
        assert_eq!(watching.create.range_end, &b"b"[..]);
        assert!(watching.create.prev_kv && watching.command.is_empty());
        assert_eq!(line("progress").err().unwrap(), "progress");
    }

    #[test]
    fn why_a_watch_was_canceled_is_said_as_gos_client_does() {
        let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
        let canceled = |created| WatchResponse {
            created,
            canceled: true,
            cancel_reason: denied.to_owned(),
            ..WatchResponse::default()
        };
        assert_eq!(reason(&canceled(true)), denied);
        let wrapped = format!("rpc error: code = FailedPrecondition desc = {denied}");
        assert_eq!(reason(&canceled(false)), wrapped);
    }

    #[test]
    fn lines_that_are_none_are_refused_and_not_the_end() {
        for (text, complaint) in [
            ("nope", "Invalid command nope (only support watch)"),
            (
                "watch",
                "Invalid command watch (command type or key is not provided)",
            ),
            ("  ", "Invalid command:  (watch and progress supported)"),
            (
                "watch --prefix a b",
                "Invalid command watch --prefix a b (`range_end` and `--prefix` are mutually exclusive)",
            ),
            (
                "watch a b c",
                "Invalid command watch a b c (bad number of arguments)",
            ),
        ] {
            assert_eq!(line(text).err().unwrap(), complaint);
        }
        assert!(line("watch --bad a").err().unwrap().contains("--bad"));
    }

    #[test]
    fn a_watch_goes_on_after_what_it_has_seen() {
        let mut create = WatchCreateRequest::default();
        let mut response = WatchResponse {
            created: true,
            ..WatchResponse::default()
        };
        advance(&mut create, &response, 5);
        assert_eq!(create.start_revision, 6);
        let mut from_history = WatchCreateRequest {
            start_revision: 2,
            ..WatchCreateRequest::default()
        };
        advance(&mut from_history, &response, 5);
        assert_eq!(from_history.start_revision, 2);
        response.created = false;
        let mut event = Event::default();
        event.kv.get_or_insert_default().mod_revision = 9;
        response.events.push(event);
        advance(&mut create, &response, 12);
        assert_eq!(create.start_revision, 10);
    }
}
