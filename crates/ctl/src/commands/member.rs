//! `member`: lists and changes the members.

use crate::connection::{Client, Idempotency, cluster};
use crate::failure::Failure;
use crate::print::json::{self, Object};
use crate::print::text::Text;
use crate::print::{Done, Printer, Report};
use crate::{args, list};
use clap::{Args, Subcommand};
use prost::Message;
use quorate_etcd_api::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberRemoveRequest, MemberUpdateRequest, ResponseHeader,
};
use quorate_etcd_api::own_member_urls;
use quorate_operations::terminal::{Table, output};
use std::ffi::OsString;

/// The commands of `member`.
#[derive(Subcommand)]
pub(crate) enum Members {
    /// List the cluster members
    #[command(after_help = "Example:\n  quorate ctl member list -w table")]
    List(args::Ignored),
    /// Add a member to the cluster and print the environment variables needed to start it
    #[command(after_help = "Example:\n  quorate ctl member add d --peer-urls http://10.0.0.4:2380")]
    Add(Add),
    /// Remove a member from the cluster
    #[command(after_help = "Example:\n  quorate ctl member remove 91716de20897e7a2")]
    Remove {
        /// ID of the member to remove, in hexadecimal
        #[arg(value_name = "ID")]
        words: Vec<OsString>,
    },
    /// Update a member's peer URLs
    #[command(
        after_help = "Example:\n  quorate ctl member update 91716de20897e7a2 --peer-urls http://10.0.0.9:2380"
    )]
    Update {
        /// ID of the member to update, in hexadecimal
        #[arg(value_name = "ID")]
        words: Vec<OsString>,
        /// Comma-separated list of the member's new peer URLs
        #[arg(long, value_name = "LIST")]
        peer_urls: Vec<String>,
    },
    /// Promote a learner to a voting member
    #[command(after_help = "Example:\n  quorate ctl member promote 91716de20897e7a2")]
    Promote {
        /// ID of the learner to promote, in hexadecimal
        #[arg(value_name = "ID")]
        words: Vec<OsString>,
    },
}

/// The arguments of `member add`.
#[derive(Args)]
pub(crate) struct Add {
    /// Name of the new member
    #[arg(value_name = "NAME")]
    words: Vec<OsString>,
    /// Comma-separated list of peer URLs for the new member
    #[arg(long, value_name = "LIST")]
    peer_urls: Vec<String>,
    /// Add the member as a learner, which does not vote until it is promoted
    #[arg(long)]
    learner: bool,
}

impl Members {
    pub(super) async fn run(&self, client: &Client, printer: Printer) -> Result<(), Failure> {
        if !matches!(self, Self::List(_)) {
            printer.has_no_table()?;
        }
        match self {
            Self::List(_) => printer.print(&list(client).await?),
            Self::Add(add) => add.run(client, printer).await,
            Self::Remove { words } => {
                let id = member_id(words)?;
                let remove = async |service| cluster(service).member_remove(MemberRemoveRequest { id }).await;
                let response = client.ask(Idempotency::NotIdempotent, remove).await?;
                let line = changed(id, "removed from", response.header);
                printer.print(&Done::new(&response, response.header, line).with_members(&response.members))
            }
            Self::Update { words, peer_urls } => {
                let id = member_id(words)?;
                let request = MemberUpdateRequest {
                    id,
                    peer_ur_ls: checked(peer_urls)?,
                };
                let update = async |service| cluster(service).member_update(request.clone()).await;
                let response = client.ask(Idempotency::NotIdempotent, update).await?;
                let line = changed(id, "updated in", response.header);
                printer.print(&Done::new(&response, response.header, line).with_members(&response.members))
            }
            Self::Promote { words } => {
                let id = member_id(words)?;
                let promote =
                    async |service| cluster(service).member_promote(MemberPromoteRequest { id }).await;
                let response = client.ask(Idempotency::NotIdempotent, promote).await?;
                let line = changed(id, "promoted in", response.header);
                printer.print(&Done::new(&response, response.header, line).with_members(&response.members))
            }
        }
    }
}

/// The current members.
///
/// # Errors
///
/// If the server refuses it.
async fn list(client: &Client) -> Result<MemberListResponse, Failure> {
    let request = MemberListRequest { linearizable: true };
    let list = async |service| cluster(service).member_list(own_member_urls(request)).await;
    client.ask(Idempotency::Idempotent, list).await
}

/// The line for a change of a member. `how` stands between the member and its cluster, such as `added to`.
fn changed(id: u64, how: &str, header: Option<ResponseHeader>) -> String {
    let cluster = header.map_or(0, |header| header.cluster_id);
    format!("Member {id:16x} {how} cluster {cluster:16x}")
}

fn member_id(words: &[OsString]) -> Result<u64, Failure> {
    let [id] = args::exactly(words, "member ID is not provided")?;
    let id = args::unsigned(&id, 16);
    id.map_err(|error| Failure::arguments(format!("bad member ID arg ({error}), expecting ID in Hex")))
}

/// Splits lists of peer URLs, and checks that there are some, with schemes that peers use.
fn checked(urls: &[String]) -> Result<Vec<String>, Failure> {
    if urls.is_empty() {
        return Err(Failure::arguments("member peer urls not provided"));
    }
    let urls = list::urls(urls);
    let schemes = ["http://", "https://", "unix://", "unixs://"];
    let is_bad = |url: &&String| !schemes.iter().any(|scheme| url.starts_with(scheme));
    match urls.iter().find(is_bad) {
        Some(url) => Err(Failure::error(format!(
            "URL scheme must be http, https, unix, or unixs: {url}"
        ))),
        None => Ok(urls),
    }
}

impl Add {
    async fn run(&self, client: &Client, printer: Printer) -> Result<(), Failure> {
        let name = match self.words.as_slice() {
            [] => return Err(Failure::arguments("member name not provided")),
            [name] => member_name(&args::text(name)).map_err(Failure::arguments)?,
            _ => return Err(Failure::arguments("too many arguments")),
        };
        let peer_urls = checked(&self.peer_urls)?;
        let request = MemberAddRequest {
            peer_ur_ls: peer_urls.clone(),
            is_learner: self.learner,
        };
        let add = async |service| cluster(service).member_add(request.clone()).await;
        let response = client.ask(Idempotency::NotIdempotent, add).await?;
        let id = response.member.as_ref().map_or(0, |member| member.id);
        printer.print(&response)?;
        if printer.is_simple() {
            output::print(&environment(id, &name, &response.members, &peer_urls))?;
        }
        Ok(())
    }
}

/// Parses the name of a new member, which must fit into `--initial-cluster`.
///
/// # Errors
///
/// If it does not.
pub fn member_name(text: &str) -> Result<String, &'static str> {
    if text.contains(|character: char| character.is_control() || matches!(character, ',' | '=')) {
        return Err("a member name must not contain commas, equals signs or control characters");
    }
    Ok(text.to_owned())
}

/// The environment variables with which a new member is to be started.
fn environment(id: u64, name: &str, members: &[Member], urls: &[String]) -> String {
    let named = members.iter().flat_map(|member| {
        let name = if member.id == id { name } else { &member.name };
        member.peer_ur_ls.iter().map(move |url| format!("{name}={url}"))
    });
    let cluster: Vec<String> = named.collect();
    // Both shells and systemd read these escapes between double quotation marks.
    let escape = |text: &str| {
        let special = ['\\', '"', '$', '`'].into_iter();
        special.fold(text.to_owned(), |text, mark| {
            text.replace(mark, &format!("\\{mark}"))
        })
    };
    format!(
        "\nETCD_NAME=\"{}\"\nETCD_INITIAL_CLUSTER=\"{}\"\nETCD_INITIAL_ADVERTISE_PEER_URLS=\"{}\"\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n",
        escape(name),
        escape(&cluster.join(",")),
        escape(&urls.join(","))
    )
}

impl Report for MemberAddResponse {
    fn simple(&self, text: &mut Text) {
        let id = self.member.as_ref().map_or(0, |member| member.id);
        text.line(changed(id, "added to", self.header));
    }

    fn fields(&self, text: &mut Text) {
        text.header(self.header);
        if let Some(member) = &self.member {
            text.field("ID", member.id);
            text.field("IsLearner", member.is_learner);
            for url in &member.peer_ur_ls {
                text.quoted("PeerURL", url.as_bytes());
            }
        }
    }

    fn json(&self, _: bool) -> String {
        Object::with_header(self.header)
            .maybe("member", self.member.as_ref().map(json::member))
            .list("members", self.members.iter().map(json::member))
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

fn status(member: &Member) -> &'static str {
    match member.name.as_str() {
        "" => "unstarted",
        _ => "started",
    }
}

fn row(member: &Member) -> Vec<String> {
    vec![
        format!("{:x}", member.id),
        status(member).to_string(),
        member.name.clone(),
        member.peer_ur_ls.join(","),
        member.client_ur_ls.join(","),
        member.is_learner.to_string(),
    ]
}

impl Report for MemberListResponse {
    fn simple(&self, text: &mut Text) {
        for member in &self.members {
            text.line(row(member).join(", "));
        }
    }

    fn fields(&self, text: &mut Text) {
        text.header(self.header);
        for member in &self.members {
            text.field("ID", member.id);
            text.quoted("Name", member.name.as_bytes());
            for url in &member.peer_ur_ls {
                text.quoted("PeerURL", url.as_bytes());
            }
            for url in &member.client_ur_ls {
                text.quoted("ClientURL", url.as_bytes());
            }
            text.field("IsLearner", member.is_learner);
            text.line("");
        }
    }

    fn json(&self, hex: bool) -> String {
        if !hex {
            return Object::with_header(self.header)
                .list("members", self.members.iter().map(json::member))
                .end();
        }
        let header = self.header.unwrap_or_default();
        let quoted = |id: u64| json::text(&format!("{id:x}"));
        let urls = |urls: &[String]| match urls {
            [] => "null".to_string(),
            urls => json::list(urls.iter().map(|url| json::text(url))),
        };
        let header = Object::new()
            .always("cluster_id", quoted(header.cluster_id))
            .always("member_id", quoted(header.member_id))
            .always("raft_term", header.raft_term);
        // The case of these names is etcdctl's.
        let member = |member: &Member| {
            Object::new()
                .always("ID", quoted(member.id))
                .always("name", json::text(&member.name))
                .always("peerURLs", urls(&member.peer_ur_ls))
                .always("clientURLS", urls(&member.client_ur_ls))
                .end()
        };
        Object::new()
            .always("header", header.end())
            .always("members", json::list(self.members.iter().map(member)))
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }

    fn table(&self) -> Option<Table> {
        Some(Table {
            header: vec!["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"],
            rows: self.members.iter().map(row).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_member_is_named_in_the_environment_that_starts_it() {
        let member = |id, name: &str, url: &str| Member {
            id,
            name: name.to_string(),
            peer_ur_ls: vec![url.to_string()],
            ..Member::default()
        };
        let members = [member(1, "a", "http://a:1"), member(2, "", "http://d:1")];
        let environment = environment(2, "d", &members, &["http://d:1".to_string()]);
        assert!(environment.contains("\nETCD_NAME=\"d\"\n"), "{environment}");
        assert!(
            environment.contains("ETCD_INITIAL_CLUSTER=\"a=http://a:1,d=http://d:1\"\n"),
            "{environment}"
        );
    }
}
