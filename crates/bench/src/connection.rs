//! The connections of a benchmark: dealt over the endpoints, and moved to the next one when a node is gone.

use crate::grpc::{self, Messages, broken};
use anyhow::{Context, anyhow};
use bytes::Bytes;
use futures::future::join_all;
use h2::SendStream;
use h2::client::{ResponseFuture, SendRequest};
use http::header::{CONTENT_TYPE, TE, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Uri};
use quorate_ctl::ClusterFlags;
use quorate_ctl::endpoint::Target;
use quorate_operations::terminal::output;
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};

/// The endpoints that could be reached at the start, and the metadata of each call to them.
#[derive(Clone)]
pub(crate) struct Cluster {
    /// Never empty.
    endpoints: Arc<[Target]>,
    headers: HeaderMap,
    is_kubernetes: bool,
}

impl Cluster {
    /// Finds the living endpoints, so that the first requests do not fail at dead ones, and logs in.
    pub(crate) async fn reach(flags: &ClusterFlags) -> anyhow::Result<Self> {
        let endpoints = flags.targets(|endpoint| endpoint.connect_timeout(CONNECT))?;
        let (living, first) = reachable(&endpoints).await?;
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(USER_AGENT, HeaderValue::from_static("quorate-bench"));
        headers.insert(TE, HeaderValue::from_static("trailers"));
        if let Some(token) = flags.login.log_in_or_say(first).await?.as_bytes() {
            headers.insert("token", HeaderValue::from_bytes(token)?);
        }
        Ok(Self {
            endpoints: living.into(),
            headers,
            is_kubernetes: false,
        })
    }

    /// Adds the metadata of etcd's Go client in kube-apiserver.
    pub(crate) fn add_kubernetes_metadata(&mut self) {
        self.is_kubernetes = true;
        for (name, value) in [
            ("user-agent", "quorate-bench grpc-go"),
            ("grpc-accept-encoding", "gzip"),
            ("client-api-version", "3.6"),
        ] {
            self.headers.insert(name, HeaderValue::from_static(value));
        }
    }

    fn metadata(&self, method: Method) -> HeaderMap {
        let mut headers = self.headers.clone();
        if self.is_kubernetes && method == Method::Watch {
            headers.insert("hasleader", HeaderValue::from_static("true"));
        } else if self.is_kubernetes {
            // The rest of the kubelet's ten seconds differs in each call, so HPACK cannot repeat it.
            let rest = format!("{}u", fastrand::u32(9_990_000..10_000_000));
            headers.insert(&TIMEOUT, HeaderValue::from_str(&rest).expect("it is ASCII"));
        }
        headers
    }
}

/// A method of the API, as an index into [`PATHS`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Method {
    Range,
    Put,
    Txn,
    Watch,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
}

const PATHS: [&str; 7] = [
    "KV/Range",
    "KV/Put",
    "KV/Txn",
    "Watch/Watch",
    "Lease/LeaseGrant",
    "Lease/LeaseKeepAlive",
    "Lease/LeaseRevoke",
];

/// One connection that clients share, to one endpoint at a time.
pub(crate) struct Connection {
    cluster: Cluster,
    /// The index of the endpoint in use.
    endpoint: Cell<usize>,
    moved: Cell<Instant>,
    /// `None` after a move, until a client needs it.
    link: RefCell<Option<Link>>,
    dialing: Mutex<()>,
}

struct Link {
    sender: SendRequest<Bytes>,
    /// One for each of [`PATHS`].
    uris: Vec<Uri>,
}

impl Connection {
    /// Connects to the endpoint whose turn connection `number` is.
    pub(crate) async fn open(cluster: Cluster, number: u64) -> anyhow::Result<Self> {
        let connection = Self::new(cluster, usize::try_from(number)?);
        connection.dial().await.map_err(|status| {
            let (address, reason) = (connection.target().address(), status.message());
            anyhow!(
                "cannot open connection {} to {address}: {reason}; try reducing --conns",
                number + 1
            )
        })?;
        Ok(connection)
    }

    fn new(cluster: Cluster, number: usize) -> Self {
        Self {
            endpoint: Cell::new(number % cluster.endpoints.len()),
            cluster,
            moved: Cell::new(Instant::now()),
            link: RefCell::new(None),
            dialing: Mutex::new(()),
        }
    }

    /// Sends one encoded message, and returns the one that answers it.
    pub(crate) async fn call(&self, method: Method, message: Bytes) -> Result<Bytes, Status> {
        let sent = Instant::now();
        let answer = async {
            let (response, mut body) = self.begin(method).await?;
            body.send_data(message, true).map_err(broken)?;
            let mut messages = Messages::of(response).await?;
            match messages.next().await? {
                Some(answer) if messages.next().await?.is_none() => Ok(answer),
                Some(_) | None => Err(Status::internal("expected exactly one response message")),
            }
        };
        answer.await.inspect_err(|status| {
            if status.code() == Code::Unavailable {
                self.move_on(sent);
            }
        })
    }

    /// Sends the headers of a call.
    pub(crate) async fn begin(&self, method: Method) -> Result<(ResponseFuture, SendStream<Bytes>), Status> {
        loop {
            if let Some(link) = &*self.link.borrow() {
                let mut request = Request::new(());
                *request.method_mut() = http::Method::POST;
                *request.uri_mut() = link.uris[method as usize].clone();
                *request.headers_mut() = self.cluster.metadata(method);
                // A fresh handle is always ready: `h2` queues a stream beyond the server's limit.
                return link.sender.clone().send_request(request, false).map_err(broken);
            }
            // The box keeps this rare state out of the future of every call.
            Box::pin(self.dial()).await?;
        }
    }

    /// Moves to the next endpoint because a request has failed, unless there was a move since it was `sent`.
    pub(crate) fn move_on(&self, sent: Instant) {
        if sent >= self.moved.get() {
            self.moved.set(Instant::now().max(sent + Duration::from_nanos(1)));
            self.endpoint
                .set((self.endpoint.get() + 1) % self.cluster.endpoints.len());
            self.link.take();
        }
    }

    fn target(&self) -> &Target {
        &self.cluster.endpoints[self.endpoint.get()]
    }

    async fn dial(&self) -> Result<(), Status> {
        let _only_one = self.dialing.lock().await;
        if self.link.borrow().is_none() {
            let target = self.target();
            let socket = timeout(CONNECT, target.open_socket())
                .await
                .map_err(broken)?
                .map_err(broken)?;
            let sender = grpc::handshake(socket).await?;
            let origin = target.address().split('/').take(3).collect::<Vec<_>>().join("/");
            let uris = PATHS
                .iter()
                .map(|path| format!("{origin}/etcdserverpb.{path}").parse::<Uri>());
            let uris = uris.collect::<Result<_, _>>().map_err(broken)?;
            self.link.replace(Some(Link { sender, uris }));
        }
        Ok(())
    }
}

/// The endpoints that can be reached, and a channel to the first of them. Warns about each of the others.
async fn reachable(endpoints: &[Target]) -> anyhow::Result<(Vec<Target>, Channel)> {
    let attempts = endpoints.iter().map(|endpoint| endpoint.connect_served(CONNECT));
    let attempts = join_all(attempts).await;
    let (mut living, mut failures) = (Vec::new(), Vec::new());
    let mut first = None;
    for (endpoint, attempt) in endpoints.iter().zip(attempts) {
        match attempt {
            Ok(channel) => {
                living.push(endpoint.clone());
                first.get_or_insert(channel);
            }
            Err(error) => failures.push(error),
        }
    }
    let Some(first) = first else {
        let reason = failures.into_iter().next();
        return Err(reason.context("no endpoints specified; set --endpoints")?);
    };
    for error in failures {
        output::print_error(&format!("skipping unavailable endpoint: {error}"));
    }
    Ok((living, first))
}

static TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
const CONNECT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_ctl::endpoint::{TlsFlags, targets};

    #[test]
    fn only_the_first_of_many_failures_moves_a_connection() {
        let endpoints = ["127.0.0.1:1", "127.0.0.1:2"].map(str::to_owned);
        let endpoints = targets(&endpoints, &TlsFlags::default(), |endpoint| endpoint)
            .unwrap()
            .into();
        let connection = Connection::new(
            Cluster {
                endpoints,
                headers: HeaderMap::new(),
                is_kubernetes: false,
            },
            1,
        );
        let sent = Instant::now();
        for _ in 0..2 {
            connection.move_on(sent);
            assert_eq!(connection.endpoint.get(), 0);
        }
    }
}
