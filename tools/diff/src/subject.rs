//! One of the two servers: its clients, its ids and its watch streams. The calls to it are in `ask`.

use std::time::Duration;

use anyhow::Result;
use quorate_etcd_api::etcdserverpb as pb;
use quorate_etcd_api::etcdserverpb::auth_client::AuthClient;
use quorate_etcd_api::etcdserverpb::cluster_client::ClusterClient;
use quorate_etcd_api::etcdserverpb::kv_client::KvClient;
use quorate_etcd_api::etcdserverpb::lease_client::LeaseClient;
use quorate_etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_etcd_api::etcdserverpb::watch_request::RequestUnion;
use quorate_harness::eventually;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};

use crate::call::Stream;
use crate::outcome::{Ids, Normalize, Outcome};
use crate::token::Token;
use crate::watches::{Answer, WatchStream};
use crate::wire::Env;

/// A connection that carries a token.
pub(crate) type Wire = InterceptedService<Channel, Token>;

/// The revisions that both servers have reached.
#[derive(Clone, Copy, Debug)]
pub(crate) struct State {
    pub(crate) current: i64,
    pub(crate) compacted: i64,
}

/// One server.
pub(crate) struct Subject {
    pub(crate) channel: Channel,
    pub(crate) kv: KvClient<Wire>,
    pub(crate) lease: LeaseClient<Wire>,
    pub(crate) cluster: ClusterClient<Wire>,
    pub(crate) maintenance: MaintenanceClient<Wire>,
    pub(crate) auth: AuthClient<Wire>,
    pub(crate) token: Token,
    pub(crate) streams: [WatchStream; 2],
    /// The ids that are replaced in this server's answers.
    pub(crate) ids: Ids,
    /// The version that the server reports.
    pub(crate) version: String,
}

impl Subject {
    /// Connects to a server as soon as it serves.
    pub(crate) async fn connect(endpoint: &str) -> Result<Subject> {
        let channel = Endpoint::from_shared(endpoint.to_owned())?
            .connect_timeout(Duration::from_secs(2))
            .timeout(TIMEOUT)
            .tcp_nodelay(true)
            .connect_lazy();
        let token = Token::default();
        let wire = InterceptedService::new(channel.clone(), token.clone());
        let mut maintenance = MaintenanceClient::new(wire.clone());
        let kv = KvClient::new(wire.clone()).max_decoding_message_size(usize::MAX);
        let request = pb::RangeRequest {
            key: "a".into(),
            ..Default::default()
        };
        let read = async || Ok(kv.clone().range(request.clone()).await?);
        eventually(&format!("an answer of {endpoint}"), read).await?;
        let status = maintenance.status(pb::StatusRequest {}).await?.into_inner();
        let header = status.header.unwrap_or_default();
        Ok(Subject {
            kv,
            lease: LeaseClient::new(wire.clone()),
            cluster: ClusterClient::new(wire.clone()),
            auth: AuthClient::new(wire),
            token,
            maintenance,
            streams: [
                WatchStream::open(channel.clone()).await?,
                WatchStream::open(channel.clone()).await?,
            ],
            channel,
            ids: Ids {
                cluster: header.cluster_id,
                member: header.member_id,
                leases: Vec::new(),
            },
            version: status.version,
        })
    }

    /// Closes a watch stream and opens it anew.
    pub(crate) async fn reopen(&mut self, index: usize) -> Result<()> {
        self.streams[index] = WatchStream::open(self.channel.clone()).await?;
        Ok(())
    }

    pub(crate) fn env(&self, state: State) -> Env<'_> {
        Env {
            current: state.current,
            compacted: state.compacted,
            picked: &self.ids.leases,
            member: self.ids.member,
        }
    }

    pub(crate) fn outcome<T: Normalize + std::fmt::Debug>(
        &self,
        response: Result<Response<T>, Status>,
    ) -> Outcome {
        match response {
            Ok(response) => Outcome::answer(response.into_inner(), &self.ids),
            Err(status) => Outcome::refusal(&status),
        }
    }

    /// Creates a watcher, and waits for the answer.
    pub(crate) async fn create_watch(
        &mut self,
        stream: Stream,
        request: pb::WatchCreateRequest,
    ) -> Result<Outcome> {
        self.streams[stream as usize]
            .send(RequestUnion::CreateRequest(request))
            .await?;
        self.answer(stream, |answer| matches!(answer, Answer::Created(_)))
            .await
    }

    /// Cancels a watcher, and waits for the answer if one is to come.
    pub(crate) async fn cancel_watch(&mut self, stream: Stream, id: i64) -> Result<Outcome> {
        let request = RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: id });
        self.streams[stream as usize].send(request).await?;
        if !self.streams[stream as usize].is_watching(id) {
            return Ok(Outcome::note("nothing was canceled"));
        }
        let canceled = |answer: &Answer| matches!(answer, Answer::Canceled(canceled) if *canceled == id);
        self.answer(stream, canceled).await
    }

    pub(crate) async fn progress(&mut self, stream: Stream) -> Result<Outcome> {
        let request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
        self.streams[stream as usize].send(request).await?;
        self.answer(stream, |answer| matches!(answer, Answer::Progress(_)))
            .await
    }

    /// Waits for the answer to a request on a watch stream.
    async fn answer(&mut self, stream: Stream, is_it: impl Fn(&Answer) -> bool) -> Result<Outcome> {
        let answer = self.streams[stream as usize].answer(&self.ids, is_it).await?;
        Ok(match answer {
            Answer::Created(response) | Answer::Progress(response) => Outcome::answer(response, &self.ids),
            // The contents of the response are among the watcher's events.
            Answer::Canceled(id) => Outcome::note(format!("watcher {id} was canceled")),
        })
    }
}

/// The longest time that a call, or the wait for a response, may take.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(15);
