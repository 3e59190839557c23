//! The response of a method as pieces of JSON, which are made as the client reads them.

use std::sync::Arc;

use bytes::Bytes;
use futures::Stream;
use http::Response;
use http_body_util::BodyExt;
use quorate_etcd_json::{Route, Streams, Transcoder};
use tokio::sync::{Mutex, oneshot};
use tonic::body::Body;
use tonic::{Code, Status};

use super::error;
use crate::budget::{Account, Share};
use crate::node::Node;
use crate::threads::Work;

/// The rest of a response.
pub(super) struct Answers {
    node: Arc<Node>,
    account: Arc<Account>,
    body: Body,
    /// `None` only while a thread has it.
    transcoder: Option<Transcoder>,
    /// Set if each piece must be a whole line. All streams share the lock.
    long_line: Option<Arc<Mutex<()>>>,
    /// Reports that the client's messages have become unreadable.
    refused: Option<oneshot::Receiver<Status>>,
}

/// The reason why a response ended with an error.
pub(super) enum Ended {
    /// A message of the client was unreadable.
    Unreadable(Status),
    /// The method failed.
    Failed(Status),
}

impl From<Status> for Ended {
    fn from(status: Status) -> Ended {
        Ended::Failed(status)
    }
}

impl Answers {
    /// Begins to translate a response. Each message of a stream is one line.
    pub(super) fn of(
        (node, account): (&Arc<Node>, Arc<Account>),
        route: &Route,
        response: Response<Body>,
        refused: Option<oneshot::Receiver<Status>>,
    ) -> Result<Answers, Status> {
        failure(response.headers())?;
        let wrapping = match route.streams {
            Streams::Neither => ("", ""),
            Streams::Responses | Streams::Both => ("{\"result\":", "}\n"),
        };
        Ok(Answers {
            node: Arc::clone(node),
            account,
            body: response.into_body(),
            transcoder: Some(Transcoder::new(&route.response, wrapping)),
            long_line: None,
            refused,
        })
    }

    /// Makes each piece a whole line, however long. Clients such as etcd3gw parse each HTTP chunk as one message.
    pub(super) fn keep_lines_whole(&mut self, long_line: Arc<Mutex<()>>) {
        self.long_line = Some(long_line);
    }

    /// The next piece; `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Ended> {
        let Some(mut json) = self.next_text().await? else {
            return Ok(None);
        };
        if self.is_within_message()
            && let Some(long_line) = self.long_line.clone()
        {
            self.complete_line(&mut json, &long_line).await?;
        }
        // Without spare capacity, because only its length is charged.
        Ok(Some(json.into_boxed_slice().into()))
    }

    /// Appends the rest of the current message to `json`.
    ///
    /// Long lines are assembled one at a time, so that a large revision with many watchers does not take its memory
    /// once for each. The lock is not held while the client reads. A finished line is charged as a response: the
    /// next one waits for that memory if necessary, and the budget disconnects a stalled client that holds it.
    async fn complete_line(&mut self, json: &mut Vec<u8>, long_line: &Mutex<()>) -> Result<(), Ended> {
        let mut charge = self.account.charge(Share::Streams, json.len());
        let mut turn = None;
        while self.is_within_message() {
            if turn.is_none() && json.len() >= LONG_LINE_BYTES {
                turn = Some(long_line.lock().await);
            }
            let Some(more) = self.next_text().await? else {
                break;
            };
            json.extend(more);
            charge.resize(json.len());
        }
        Ok(())
    }

    async fn next_text(&mut self) -> Result<Option<Vec<u8>>, Ended> {
        // The last piece may have had several messages.
        let mut piece = Bytes::new();
        loop {
            let json = self.translate(std::mem::take(&mut piece)).await?;
            if !json.is_empty() {
                return Ok(Some(json));
            }
            let frame = tokio::select! {
                // An unreadable message explains more than the end of the call that it causes.
                biased;
                status = refusal(&mut self.refused) => return Err(Ended::Unreadable(status)),
                frame = self.body.frame() => frame,
            };
            match frame.transpose()?.map(http_body::Frame::into_data) {
                Some(Ok(data)) => piece = data,
                Some(Err(frame)) => frame.trailers_ref().map_or(Ok(()), failure)?,
                // The method may have ended only because the client's messages did. Their error is the reason then.
                None => {
                    let refusal = self.refused.as_mut().and_then(|refused| refused.try_recv().ok());
                    return refusal.map_or(Ok(None), |status| Err(Ended::Unreadable(status)));
                }
            }
        }
    }

    /// True if the pieces so far end within a message.
    pub(super) fn is_within_message(&self) -> bool {
        self.transcoder.as_ref().is_none_or(Transcoder::is_within_message)
    }

    /// The remaining pieces. An error is the last line, or breaks the connection if it comes within a message.
    pub(super) fn stream(self) -> impl Stream<Item = Result<Bytes, Status>> {
        futures::stream::unfold(Some(self), async |answers| {
            let mut answers = answers?;
            match answers.next().await.transpose()? {
                Ok(piece) => Some((Ok(piece), Some(answers))),
                Err(Ended::Unreadable(status) | Ended::Failed(status)) => match answers.is_within_message() {
                    true => Some((Err(status), None)),
                    false => Some((Ok(error::last_line(&status).into()), None)),
                },
            }
        })
    }

    async fn translate(&mut self, piece: Bytes) -> Result<Vec<u8>, Status> {
        let mut transcoder = self.transcoder.take().expect("no translation is under way");
        transcoder.push(&piece);
        // The charge of the piece says that the client has yet to read it, which is not so here.
        let _copy = self
            .account
            .charge(self.account.response_share(), 2 * transcoder.unread());
        drop(piece);
        let is_quick = transcoder.unread() <= QUICK_BYTES;
        let translate = move || (transcoder.translate(), transcoder);
        let (json, transcoder) = match is_quick {
            true => translate(),
            false => self.node.turn(Work::Bulk).await.run(translate).await?,
        };
        self.transcoder = Some(transcoder);
        Ok(json?)
    }
}

/// The error in the headers or trailers of a response, if there is one.
fn failure(headers: &http::HeaderMap) -> Result<(), Status> {
    let status = Status::from_header_map(headers);
    status
        .filter(|status| status.code() != Code::Ok)
        .map_or(Ok(()), Err)
}

/// Waits until a message of the client is unreadable, and returns the error. Never returns otherwise.
async fn refusal(refused: &mut Option<oneshot::Receiver<Status>>) -> Status {
    if let Some(refusal) = refused
        && let Ok(status) = refusal.await
    {
        return status;
    }
    *refused = None;
    std::future::pending().await
}

/// The most bytes that are translated on the connection's thread.
const QUICK_BYTES: usize = 16 << 10;
/// Only one stream at a time assembles a line beyond this length.
const LONG_LINE_BYTES: usize = 1 << 20;
