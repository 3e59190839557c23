//! `elect`: campaigns, then leads until it is interrupted; or shows who leads.

use super::kv::Range;
use super::queue::{Interrupts, Session, prefix, revision_of};
use super::watch::Changes;
use crate::args::{self, Keys};
use crate::connection::Client;
use crate::failure::Failure;
use crate::print::Printer;
use bytes::Bytes;
use clap::Args;
use quorate_etcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_etcd_api::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_etcd_api::mvccpb::event::EventType;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

/// The arguments of `elect`.
#[derive(Args)]
pub(crate) struct Elect {
    /// Election name, followed by the value to publish once elected; omit the value with --listen
    #[arg(value_name = "NAME [PROPOSAL]")]
    words: Vec<OsString>,
    /// Observe the election without campaigning: print the current leader and every leader change
    #[arg(short, long)]
    listen: bool,
}

impl Elect {
    pub(super) async fn run(&self, client: &Client, printer: Printer) -> Result<(), Failure> {
        let (name, proposal) = match self.words.as_slice() {
            [name] => (name, None),
            [name, proposal] => (name, Some(proposal)),
            _ => {
                let message = "elect takes one election name argument and an optional proposal argument";
                return Err(Failure::arguments(message));
            }
        };
        printer.has_no_table()?;
        match (proposal, self.listen) {
            (None, true) => observe(client, printer, &prefix(name.as_bytes())).await,
            (Some(_), true) => Err(Failure::arguments("proposal given but -l is set")),
            (None, false) => Err(Failure::arguments("no proposal argument but -l not set")),
            (Some(proposal), false) => campaign(client, printer, name, proposal).await,
        }
    }
}

async fn campaign(
    client: &Client,
    printer: Printer,
    name: &OsString,
    proposal: &OsString,
) -> Result<(), Failure> {
    let mut interrupts = Interrupts::catch()?;
    let session = Session::begin(client, TTL).await?;
    let queue = session.enter_queue(name.as_bytes(), args::bytes(proposal));
    let outcome = async {
        let head = tokio::select! {
            head = session.run_while_renewing(queue) => head?,
            () = interrupts.next() => return Err(Failure::error("context canceled")),
        };
        let lead = async {
            printer.print(&Range::from(&head.response))?;
            interrupts.next().await;
            Ok(())
        };
        session.run_at_head(&head, lead).await
    }
    .await;
    // The lease ends with the leadership, so that the next candidate need not wait for it to expire.
    let ended = session.end().await;
    outcome.and(ended)
}

/// Shows the leader and each later one, until nobody reads standard output any more.
async fn observe(client: &Client, printer: Printer, prefix: &[u8]) -> Result<(), Failure> {
    let mut shown = LeaderPrinter {
        printer,
        said: (Bytes::new(), 0),
    };
    loop {
        let mut leader = first(client, prefix).await?;
        let at = revision_of(&leader);
        if leader.kvs.is_empty() {
            match first_after(client, prefix, at).await? {
                Some(found) => leader = found,
                None => continue,
            }
        }
        follow(client, &mut shown, leader).await?;
    }
}

/// Prints leaders. One that is found again after its server was lost is not printed twice.
struct LeaderPrinter {
    printer: Printer,
    /// The key that was printed last, and the revision at which it was written.
    said: (Bytes, i64),
}

impl LeaderPrinter {
    fn show(&mut self, leader: &RangeResponse) -> Result<(), Failure> {
        let said = leader.kvs.first().map(|kv| (kv.key.clone(), kv.mod_revision));
        match said {
            Some(said) if said == self.said => Ok(()),
            said => {
                self.said = said.unwrap_or_default();
                self.printer.stream(&Range::from(leader))
            }
        }
    }
}

/// Shows a leader and each of its later proposals, until it stops leading or the watch is lost.
async fn follow(
    client: &Client,
    shown: &mut LeaderPrinter,
    mut leader: RangeResponse,
) -> Result<(), Failure> {
    leader.count = 0;
    shown.show(&leader)?;
    let Some(kv) = leader.kvs.first() else {
        return Ok(());
    };
    let from = revision_of(&leader).max(kv.mod_revision) + 1;
    let Some(mut changes) = Changes::of(client, Keys::one(kv.key.clone()), from).await? else {
        return Ok(());
    };
    while let Some(response) = changes.next().await? {
        for event in response.events {
            if event.r#type() == EventType::Delete {
                return Ok(());
            }
            let said = RangeResponse {
                header: response.header,
                kvs: event.kv.into_iter().collect(),
                ..RangeResponse::default()
            };
            shown.show(&said)?;
        }
    }
    Ok(())
}

async fn first(client: &Client, prefix: &[u8]) -> Result<RangeResponse, Failure> {
    let request = RangeRequest {
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..Keys::prefixed(prefix.to_vec()).request()
    };
    client.range(request).await
}

/// Waits for the first candidate after the revision `at`, at which there was none. `None` if the watch is
/// lost.
async fn first_after(client: &Client, prefix: &[u8], at: i64) -> Result<Option<RangeResponse>, Failure> {
    let Some(mut changes) = Changes::of(client, Keys::prefixed(prefix.to_vec()), at + 1).await? else {
        return Ok(None);
    };
    while let Some(response) = changes.next().await? {
        let mut puts = response
            .events
            .into_iter()
            .filter(|event| event.r#type() == EventType::Put);
        if let Some(event) = puts.next() {
            return Ok(Some(RangeResponse {
                header: response.header,
                kvs: event.kv.into_iter().collect(),
                ..RangeResponse::default()
            }));
        }
    }
    Ok(None)
}

/// The lease of a candidate in seconds. A leader that dies blocks the election for so long at most.
const TTL: i64 = 60;
