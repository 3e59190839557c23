//! Finds the release of a peer whose handshake states none, which means 0.2.3 or older.
//!
//! The peer is asked at its own address, once for each run of its process:
//!
//! | The peer | Its release |
//! |---|---|
//! | Answers an inquiry without a provenance | 0.2.1 or older |
//! | Sends a recovery report | The one in the report |
//! | Sends no report, as an application with a fixed list of peers does | 0.2.2 or 0.2.3, so it is admitted |

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_node::codec::{Frame, Release, StartRecord};
use quorate_node::recovery::wire::{MAX_RESPONSE_BYTES, Request, Response};
use quorate_raft::NodeId;
use tokio::time::timeout;

use super::TransportContext;
use super::connection::{Connection, ConnectionError};
use super::inquiry::{self, CALL_BACK};

/// The release of each peer that was asked, with the name of the run that answered.
#[derive(Default)]
pub(super) struct KnownReleases(Mutex<BTreeMap<NodeId, (u64, Option<Release>)>>);

/// Returns the release of the process at `address`, or `None` if that process does not report it.
pub(super) async fn find(
    shared: &TransportContext,
    peer: NodeId,
    start: Option<StartRecord>,
    address: &str,
) -> Result<Option<Release>, ConnectionError> {
    let known = shared.releases.0.lock().get(&peer).copied();
    if let Some((run, release)) = known
        && start.is_some_and(|start| start.name() == run)
    {
        return Ok(release);
    }

    let asking = async {
        let mut connection = Connection::connect(shared, address).await?;
        let introduction = inquiry::send(&mut connection, inquiry::about("")).await?;
        let release = match introduction.provenance {
            Some(_) => ask_for_report(&mut connection).await?,
            None => Some(LAST_WITHOUT_PROVENANCE),
        };
        // The run is taken from the answer, because the caller may be another process than the one at the address.
        if let Some((node, run)) = introduction.start
            && node == peer
        {
            shared.releases.0.lock().insert(peer, (run, release));
        }
        Ok(release)
    };
    timeout(CALL_BACK, asking).await?
}

async fn ask_for_report(connection: &mut Connection) -> Result<Option<Release>, ConnectionError> {
    let request = Frame::Request(Request::Report.encode());
    match connection.ask(&request, MAX_RESPONSE_BYTES).await {
        Ok(Frame::Response(body)) => match Response::decode(&body)? {
            Response::Report(report) => Ok(Release::parse(&report.version)),
            _ => Ok(None),
        },
        Ok(other) => Err(ConnectionError::Unexpected(other.name())),
        Err(ConnectionError::Refused(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

const LAST_WITHOUT_PROVENANCE: Release = Release::new(0, 2, 1);
