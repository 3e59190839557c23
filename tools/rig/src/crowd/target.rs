//! The member as its clients see it: its data, its login, and connections to it.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bytes::Bytes;
use http_body_util::BodyExt;
use prost::Message;
use quorate_etcd_api::etcdserverpb::auth_client::AuthClient;
use quorate_etcd_api::etcdserverpb::kv_client::KvClient;
use quorate_etcd_api::etcdserverpb::*;
use quorate_harness::client::put_request;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpSocket, TcpStream};
use tonic::body::Body;
use tonic::codegen::{InterceptedService, Service, http};
use tonic::service::Interceptor;
use tonic::transport::{Channel, Endpoint};

/// A member with a long list of keys and with authentication.
#[derive(Clone)]
pub(crate) struct Target {
    address: SocketAddr,
    token: String,
    /// The number of keys in the list. Key `n` has revision `n + 2`.
    pub(crate) keys: usize,
}

pub(crate) type Kv = KvClient<InterceptedService<Channel, Target>>;

impl Target {
    /// Writes a list of this size, and turns authentication on.
    pub(crate) async fn prepare(address: SocketAddr, list_bytes: usize) -> anyhow::Result<Target> {
        let (token, keys) = (String::new(), list_bytes / VALUE_BYTES);
        let mut target = Target { address, token, keys };
        let channel = target.connect(1).await?;
        for number in 0..keys {
            let value = format!("{number:08}").repeat(VALUE_BYTES / 8);
            KvClient::new(channel.clone())
                .put(put_request(&key(number), value))
                .await?;
        }
        let (mut auth, root) = (AuthClient::new(channel.clone()), || "root".to_owned());
        auth.user_add(AuthUserAddRequest {
            name: root(),
            password: root(),
            ..Default::default()
        })
        .await?;
        auth.user_grant_role(AuthUserGrantRoleRequest {
            user: root(),
            role: root(),
        })
        .await?;
        auth.auth_enable(AuthEnableRequest {}).await?;
        target.token = log_in(channel).await?;
        Ok(target)
    }

    /// A new connection from the loopback address that ends in `host`. It buffers little that nobody reads.
    pub(crate) async fn connect(&self, host: u8) -> anyhow::Result<Channel> {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.address))?;
        let endpoint = endpoint.local_address(Some(Ipv4Addr::new(127, 0, 0, host).into()));
        Ok(endpoint.initial_stream_window_size(256 << 10).connect().await?)
    }

    /// Sends a request to the gateway on a new connection. Its response is left to the caller.
    pub(crate) async fn post(&self, host: u8, path: &str, json: &str) -> anyhow::Result<TcpStream> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((Ipv4Addr::new(127, 0, 0, host), 0).into())?;
        let mut stream = socket.connect(self.address).await?;
        let (token, length) = (&self.token, json.len());
        let head = format!(
            "POST {path} HTTP/1.1\r\nhost: a\r\nauthorization: {token}\r\ncontent-length: {length}\r\n\r\n"
        );
        stream.write_all((head + json).as_bytes()).await?;
        Ok(stream)
    }

    pub(crate) fn kv(&self, channel: Channel) -> Kv {
        KvClient::with_interceptor(channel, self.clone()).max_decoding_message_size(usize::MAX)
    }

    /// Begins a list of all keys on a new connection. Its body is left to the caller.
    pub(crate) async fn list(&self, host: u8) -> anyhow::Result<(Body, Channel)> {
        let message = first_keys(self.keys).encode_to_vec();
        let framed = [&[0, 0, 0, 0, u8::try_from(message.len())?][..], &message].concat();
        let request =
            http::Request::post("/etcdserverpb.KV/Range").header("content-type", "application/grpc");
        let body = Body::new(http_body_util::Full::new(Bytes::from(framed)));
        let mut channel = self.connect(host).await?;
        std::future::poll_fn(|context| channel.poll_ready(context)).await?;
        let response = channel
            .call(request.header("token", &self.token).body(body)?)
            .await?;
        Ok((response.into_body(), channel))
    }

    /// Lists all keys without keeping them, and checks that the message has its announced length.
    pub(crate) async fn list_whole(&self, host: u8) -> anyhow::Result<Duration> {
        let begun = Instant::now();
        let (mut body, _channel) = self.list(host).await?;
        let first = next_piece(&mut body).await?.context("the list was refused")?;
        let (announced, mut bytes) = (
            u32::from_be_bytes(first[1..5].try_into()?) as usize,
            first.len() - 5,
        );
        while let Some(piece) = next_piece(&mut body).await? {
            bytes += piece.len();
        }
        ensure!(
            bytes == announced && bytes > self.keys * VALUE_BYTES,
            "the list has {bytes} of {announced} bytes"
        );
        Ok(begun.elapsed())
    }
}

impl Interceptor for Target {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, tonic::Status> {
        let token = self
            .token
            .parse()
            .map_err(|_| tonic::Status::internal("the token is no text"))?;
        request.metadata_mut().insert("token", token);
        Ok(request)
    }
}

/// Logs in, and returns the token.
pub(crate) async fn log_in(channel: Channel) -> anyhow::Result<String> {
    let request = AuthenticateRequest {
        name: "root".to_owned(),
        password: "root".to_owned(),
    };
    Ok(AuthClient::new(channel)
        .authenticate(request)
        .await?
        .into_inner()
        .token)
}

/// The next bytes of a body; `None` at its end.
pub(crate) async fn next_piece(body: &mut Body) -> anyhow::Result<Option<Bytes>> {
    let frame = body.frame().await;
    Ok(frame.transpose()?.and_then(|frame| frame.into_data().ok()))
}

/// The range of the first keys of the list.
pub(crate) fn first_keys(count: usize) -> RangeRequest {
    RangeRequest {
        key: key(0).into(),
        range_end: key(count).into(),
        ..Default::default()
    }
}

fn key(number: usize) -> String {
    format!("list/{number:08}")
}

/// The size of a large Secret of Kubernetes.
const VALUE_BYTES: usize = 240_000;
