//! `alarm`, `defrag`, `move-leader` and `downgrade`.

use super::endpoint::{WithoutQuorum, alarm_name, named};
use crate::args;
use crate::connection::{Client, Idempotency, maintenance};
use crate::failure::{Failure, code};
use crate::print::json::Object;
use crate::print::text::Text;
use crate::print::{Done, Printer, Report};
use clap::{Args, Subcommand};
use prost::Message;
use quorate_etcd_api::etcdserverpb::alarm_request::AlarmAction;
use quorate_etcd_api::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_etcd_api::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, DefragmentRequest, DowngradeRequest, MoveLeaderRequest,
};
use quorate_operations::terminal::output;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// The commands of `alarm`.
#[derive(Subcommand)]
pub(crate) enum Alarms {
    /// List all active alarms
    #[command(after_help = "Example:\n  quorate ctl alarm list")]
    List(args::NotAllowed),
    /// Disarm all active alarms
    #[command(after_help = "Example:\n  quorate ctl alarm disarm")]
    Disarm(args::NotAllowed),
}

impl Alarms {
    pub(super) async fn run(&self, client: &Client, printer: Printer) -> Result<(), Failure> {
        let (words, name) = match self {
            Self::List(args::NotAllowed { words }) => (words, "list"),
            Self::Disarm(args::NotAllowed { words }) => (words, "disarm"),
        };
        let [] = args::exactly(words, &format!("alarm {name} command accepts no arguments"))?;
        printer.has_no_table()?;
        // The default action is to list them.
        let alarms = ask(client, Idempotency::Idempotent, AlarmRequest::default()).await?;
        match self {
            Self::List(_) => printer.print(&alarms),
            Self::Disarm(_) => {
                let mut disarmed = AlarmResponse::default();
                for alarm in alarms.alarms {
                    let request = AlarmRequest {
                        action: AlarmAction::Deactivate.into(),
                        member_id: alarm.member_id,
                        alarm: alarm.alarm,
                    };
                    let response = ask(client, Idempotency::NotIdempotent, request).await?;
                    disarmed.alarms.extend(response.alarms);
                }
                printer.print(&disarmed)
            }
        }
    }
}

async fn ask(client: &Client, effect: Idempotency, request: AlarmRequest) -> Result<AlarmResponse, Failure> {
    let send = async |service| maintenance(service).alarm(request).await;
    client.ask(effect, send).await
}

impl Report for AlarmResponse {
    fn simple(&self, text: &mut Text) {
        for alarm in &self.alarms {
            text.line(format_args!(
                "memberID:{} alarm:{} ",
                alarm.member_id,
                alarm_name(alarm)
            ));
        }
    }

    fn fields(&self, text: &mut Text) {
        text.header(self.header);
        for alarm in &self.alarms {
            text.field("MemberID", alarm.member_id);
            text.field("AlarmType", alarm_name(alarm));
            text.line("");
        }
    }

    fn json(&self, _: bool) -> String {
        let alarm = |alarm: &AlarmMember| {
            Object::new()
                .number("memberID", alarm.member_id)
                .number("alarm", alarm.alarm)
                .end()
        };
        Object::with_header(self.header)
            .list("alarms", self.alarms.iter().map(alarm))
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

/// The arguments of `defrag`.
#[derive(Args)]
pub(crate) struct Defrag {
    /// Ignored
    #[arg(hide = true)]
    words: Vec<OsString>,
    /// Defragment every member in the cluster's member list instead of only those in --endpoints
    #[arg(long)]
    cluster: bool,
    /// Data directory of a stopped Quorate member; accepted for etcdctl compatibility and left unchanged, because
    /// Quorate does not need defragmentation
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

impl Defrag {
    pub(super) async fn run(&self, client: &Client) -> Result<(), Failure> {
        if let Some(directory) = &self.data_dir {
            return defragment_directory(directory);
        }
        let mut outcome = Ok(());
        // One after the other, since a member may be slow while it does this.
        for endpoint in named(client, self.cluster, WithoutQuorum::Fail).await? {
            match defragment(&client.at(vec![endpoint.clone()])?).await {
                Ok(()) => output::print(&format!("Finished defragmenting etcd member[{endpoint}]\n"))?,
                Err(failure) => {
                    output::print_to_stderr(&format!(
                        "Failed to defragment etcd member[{endpoint}] ({failure})"
                    ));
                    outcome = Err(Failure::Silent(code::ERROR));
                }
            }
        }
        outcome
    }
}

/// Answers `defrag --data-dir`. A directory of Quorate's never holds unused space, so there is nothing to do.
/// One of etcd's is refused: that is for etcd's tools.
fn defragment_directory(directory: &Path) -> Result<(), Failure> {
    let shown = directory.display();
    let cannot = |why: &str| {
        let message = format!("Failed to defragment etcd data[{shown}] ({why})");
        Failure::error(message)
    };
    // With `GUARD` beside it, `member` is Quorate's, and only keeps etcd out.
    if directory.join("member").is_dir() && !directory.join("GUARD").exists() {
        return Err(cannot("this is an etcd data directory; use `etcdutl defrag`"));
    }
    if !directory.join("IDENTITY").exists() {
        return Err(cannot("not a Quorate data directory"));
    }
    Ok(output::print(&format!(
        "Finished defragmenting directory[{shown}]\n"
    ))?)
}

/// Asks an endpoint to give back space that it does not use.
///
/// # Errors
///
/// If the server refuses it.
pub(super) async fn defragment(client: &Client) -> Result<(), Failure> {
    let defragment = async |service| maintenance(service).defragment(DefragmentRequest {}).await;
    client
        .ask(Idempotency::NotIdempotent, defragment)
        .await
        .map(|_| ())
}

/// The arguments of `move-leader`.
#[derive(Args)]
pub(crate) struct MoveLeader {
    /// Member ID of the new leader, in hexadecimal
    #[arg(value_name = "ID")]
    words: Vec<OsString>,
}

impl MoveLeader {
    pub(super) async fn run(&self, client: &Client) -> Result<(), Failure> {
        let [target] = args::exactly(&self.words, "move-leader command needs 1 argument")?;
        let target_id = args::unsigned(&target, 16).map_err(Failure::arguments)?;
        let mut leader = None;
        for endpoint in client.endpoints() {
            let one = client.at(vec![endpoint])?;
            // An endpoint that does not answer is skipped: another may be the leader's.
            let Ok(status) = one.status().await else {
                continue;
            };
            let member = status.header.as_ref().map_or(0, |header| header.member_id);
            if member == status.leader {
                leader = Some((one, member));
                break;
            }
        }
        let Some((leader, id)) = leader else {
            let endpoints = client.endpoints().join(" ");
            return Err(Failure::arguments(format!(
                "no leader endpoint given at [{endpoints}]"
            )));
        };
        let request = MoveLeaderRequest { target_id };
        let hand_over = async |service| maintenance(service).move_leader(request).await;
        leader.ask(Idempotency::NotIdempotent, hand_over).await?;
        let line = format!("Leadership transferred from {id:x} to {target_id:x}\n");
        Ok(output::print(&line)?)
    }
}

/// The commands of `downgrade`.
#[derive(Subcommand)]
pub(crate) enum Downgrade {
    /// Check whether an etcd cluster can be downgraded to the target version
    #[command(after_help = "Example:\n  quorate ctl downgrade validate 3.4")]
    Validate {
        /// etcd version to downgrade to, such as 3.4
        #[arg(value_name = "VERSION")]
        words: Vec<OsString>,
    },
    /// Start downgrading an etcd cluster to the target version
    #[command(after_help = "Example:\n  quorate ctl downgrade enable 3.4")]
    Enable {
        /// etcd version to downgrade to, such as 3.4
        #[arg(value_name = "VERSION")]
        words: Vec<OsString>,
    },
    /// Cancel an etcd cluster downgrade that is in progress
    #[command(after_help = "Example:\n  quorate ctl downgrade cancel")]
    Cancel,
}

impl Downgrade {
    pub(super) async fn run(&self, client: &Client, printer: Printer) -> Result<(), Failure> {
        printer.has_no_table()?;
        let (action, name, words) = match self {
            Self::Validate { words } => (DowngradeAction::Validate, "validate", words.as_slice()),
            Self::Enable { words } => (DowngradeAction::Enable, "enable", words.as_slice()),
            Self::Cancel => (DowngradeAction::Cancel, "cancel", &[][..]),
        };
        let version = match (action, words) {
            (DowngradeAction::Cancel, _) => String::new(),
            (_, []) => return Err(Failure::arguments("TARGET_VERSION not provided")),
            (_, [version]) => args::text(version),
            (_, [_, ..]) => return Err(Failure::arguments("too many arguments")),
        };
        let request = DowngradeRequest {
            action: action.into(),
            version,
        };
        let downgrade = async |service| maintenance(service).downgrade(request.clone()).await;
        let response = client.ask(Idempotency::NotIdempotent, downgrade).await?;
        let line = format!("Downgrade {name} success, cluster version {}", response.version);
        printer.print(&Done::new(&response, response.header, line))
    }
}
