//! Calls every method in the service definitions without sufficient rights. Only listed methods may succeed,
//! so a new method fails this test until somebody has decided which rights it needs.

use http::{HeaderMap, Request};
use http_body_util::BodyExt;
use prost::Message;
use prost_types::FileDescriptorSet;
use quorate_etcd_api::EtcdError;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::transport::Channel;

use crate::users::{User, cluster, guard};

/// The methods that need no login. Watch refuses each watcher instead, which `tokens.rs` tests.
const OPEN: [&str; 3] = ["AuthStatus", "Authenticate", "Watch"];

/// The methods that need a login, and perhaps rights to the keys of the request. All others need the role
/// root. The rights for each request are tested in `rights.rs`.
const FOR_USERS: [&str; 21] = [
    "Range",
    "RangeStream",
    "Put",
    "DeleteRange",
    "Txn",
    "LeaseGrant",
    "LeaseRevoke",
    "LeaseKeepAlive",
    "LeaseTimeToLive",
    "LeaseLeases",
    "MemberList",
    "Alarm",
    "Status",
    "UserGet",
    "RoleGet",
    "Lock",
    "Unlock",
    "Campaign",
    "Proclaim",
    "Leader",
    "Resign",
];

/// Streaming methods, which may not respond to an empty request.
const OBSERVE: &str = "Observe";

fn methods() -> Vec<(String, String)> {
    let set = FileDescriptorSet::decode(quorate_etcd_api::DESCRIPTOR_SET).unwrap();
    let mut methods = Vec::new();
    for file in &set.file {
        for service in &file.service {
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                methods.push((path, method.name().to_owned()));
            }
        }
    }
    methods
}

/// The error text in response to a message; empty if there is none. A stream that begins is abandoned.
pub(crate) async fn call(channel: &mut Channel, path: &str, token: Option<&str>, message: &[u8]) -> String {
    let mut request = Request::post(path).header("content-type", "application/grpc");
    request = request.header("te", "trailers");
    if let Some(token) = token {
        request = request.header("token", token);
    }
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    let framed = bytes::Bytes::from([&[0], &length[..], message].concat());
    let body = Body::new(http_body_util::Full::new(framed).map_err(|never| match never {}));
    std::future::poll_fn(|context| channel.poll_ready(context))
        .await
        .unwrap();
    let response = channel.call(request.body(body).unwrap()).await.unwrap();
    let text = |headers: &HeaderMap| {
        let message = headers.get("grpc-message")?.to_str().unwrap().replace("%20", " ");
        Some(message.replace("%2C", ",").replace("%3A", ":"))
    };
    text(response.headers()).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_is_refused_to_whom_it_is_not_declared_for() {
    let cluster = cluster(1).await;
    guard(&cluster).await;
    let mut channel = cluster.client(0).channel;
    let alice = User::named(&cluster, 0, "alice").await;
    let token = alice.token.as_deref();
    let all = methods();
    assert!(all.len() > 40, "{}", all.len());
    for (path, name) in &all {
        let answer = call(&mut channel, path, None, &[]).await;
        let is_refused = answer == EtcdError::UserEmpty.message();
        assert_eq!(
            is_refused,
            !OPEN.contains(&&**name),
            "{path} to nobody: {answer:?}"
        );
        if OPEN.contains(&&**name) || FOR_USERS.contains(&&**name) || name == OBSERVE {
            continue;
        }
        let answer = call(&mut channel, path, token, &[]).await;
        assert_eq!(answer, EtcdError::PermissionDenied.message(), "{path} to alice");
    }
}
