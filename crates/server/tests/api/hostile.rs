//! Malformed gRPC requests to every method of a real server, which must answer each with a gRPC error.
//!
//! - The bytes are pseudo-random with fixed seeds. Those that happen to be valid messages are skipped,
//!   because the server would execute them.
//! - A panic anywhere in the process makes the current test fail, whichever request caused it.

use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering};

use http::HeaderMap;
use http_body_util::BodyExt;
use prost_reflect::DynamicMessage;
use tonic::Code;
use tonic::transport::Channel;

use crate::grpc::{begin_call, framed, methods};
use crate::harness::{Cluster, TIMEOUT};

/// A pseudo-random number generator (xorshift) that yields the same numbers in each run.
pub(crate) struct Dice(pub(crate) u64);

impl Dice {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.next() % end as u64).unwrap()
    }

    pub(crate) fn bytes(&mut self, length: usize) -> Vec<u8> {
        (0..length).map(|_| self.next().to_le_bytes()[3]).collect()
    }
}

/// Counts the panics of this process except for failed assertions of tests.
fn panics() -> usize {
    static SEEN: AtomicUsize = AtomicUsize::new(0);
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let is_tests = info.location().is_some_and(|at| at.file().contains("tests"));
            if !is_tests {
                SEEN.fetch_add(1, Ordering::SeqCst);
            }
            before(info);
        }));
    });
    SEEN.load(Ordering::SeqCst)
}

/// Runs a test on a cluster of one member. Nothing may panic, and the client's connection must still take a put.
pub(crate) async fn check_unharmed(test: impl AsyncFnOnce(&Cluster, &Channel)) {
    let before = panics();
    let (cluster, mut client) = Cluster::start_with_client(1).await;
    test(&cluster, &client.channel).await;
    client.put("a", "1").await;
    assert_eq!(panics(), before);
}

/// Bytes that are invalid for every message type: field number 0 and wire type 7 do not exist.
fn malformed_messages() -> Vec<Vec<u8>> {
    let nested = |tag: u8| [tag, 0xff, 0xff, 0x03].repeat(60_000);
    vec![
        vec![0x00],
        vec![0x07],
        vec![0x0f],
        vec![0x0a, 0x7f],
        vec![0x0a, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01],
        [vec![0x08], vec![0xff; 11]].concat(),
        vec![0x0d, 1, 2],
        vec![0x0b],
        vec![0x0c],
        nested(0x0a),
        nested(0x12),
        nested(0x1a),
    ]
}

/// Bodies that are not a sequence of prefixed messages.
fn malformed_bodies() -> Vec<Vec<u8>> {
    let mut bodies: Vec<Vec<u8>> = malformed_messages()
        .iter()
        .map(|message| framed(message))
        .collect();
    bodies.extend([
        vec![0],
        vec![0, 0, 0, 0],
        vec![0, 0, 0, 0, 5, 1, 2],
        vec![1, 0, 0, 0, 0],
        vec![1, 0, 0, 0, 2, 0x0a, 0],
        vec![2, 0, 0, 0, 0],
        vec![0xff; 5],
        vec![0, 0xff, 0xff, 0xff, 0xff],
        vec![0, 0x7f, 0xff, 0xff, 0xff, 1, 2, 3],
    ]);
    bodies
}

/// The outcome of a call with this body, once it has ended.
async fn call(channel: &Channel, path: &str, headers: &[(&str, &str)], body: Vec<u8>) -> Code {
    let response = begin_call(channel, path, headers, body).await;
    assert_eq!(response.status(), 200, "{path}");
    let code = |headers: &HeaderMap| Some(Code::from_bytes(headers.get("grpc-status")?.as_bytes()));
    if let Some(code) = code(response.headers()) {
        return code;
    }
    let ended = tokio::time::timeout(TIMEOUT, response.into_body().collect()).await;
    let ended = ended.unwrap_or_else(|_| panic!("{path}: it does not end"));
    let trailers = ended.unwrap().trailers().cloned();
    code(&trailers.unwrap_or_default()).unwrap_or_else(|| panic!("{path}: no word of how it ended"))
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_messages_are_refused_by_every_method() {
    check_unharmed(async |_, channel| {
        let methods = methods();
        assert!(methods.len() > 40, "{}", methods.len());
        for method in &methods {
            for body in malformed_bodies() {
                let start = body[..body.len().min(12)].to_vec();
                let code = call(channel, &method.path, &[], body).await;
                // The size of a message is checked before its bytes arrive.
                let is_sane = matches!(code, Code::Internal | Code::OutOfRange);
                assert!(is_sane, "{}: {start:?}: {code:?}", method.path);
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn random_bytes_are_refused_by_every_method() {
    check_unharmed(async |_, channel| {
        let mut dice = Dice(0x5eed);
        let mut refused = 0;
        for method in &methods() {
            for _ in 0..40 {
                let length = 1 + dice.below(40);
                let message = dice.bytes(length);
                if DynamicMessage::decode(method.input.clone(), message.as_slice()).is_ok() {
                    continue;
                }
                let code = call(channel, &method.path, &[], framed(&message)).await;
                assert_eq!(code, Code::Internal, "{}: {message:?}", method.path);
                refused += 1;
            }
        }
        assert!(refused > 1000, "{refused}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn headers_of_grpc_that_make_no_sense_are_told_of() {
    check_unharmed(async |_, channel| {
        for method in &methods() {
            let headers = [("grpc-encoding", "zip")];
            let code = call(channel, &method.path, &headers, vec![1, 0, 0, 0, 1, 0]).await;
            assert_eq!(code, Code::Unimplemented, "{}", method.path);
        }
        for path in [
            "/etcdserverpb.KV/Nothing",
            "/etcdserverpb.KV",
            "/Nothing",
            "/",
            "/a/b/c",
        ] {
            let code = call(channel, path, &[], framed(&[])).await;
            assert_eq!(code, Code::Unimplemented, "{path}");
        }
        for (name, value) in [
            ("grpc-timeout", "abc"),
            ("grpc-timeout", "99999999999999999999H"),
            ("token", "no token"),
            ("hasleader", "perhaps"),
            ("some-bin", "%%%"),
            ("authorization", "Bearer"),
        ] {
            // Unknown fields are ignored where that cannot change the meaning of the request.
            let code = call(channel, "/etcdserverpb.KV/Compact", &[(name, value)], framed(&[])).await;
            let is_sane = matches!(
                code,
                Code::Ok | Code::OutOfRange | Code::Internal | Code::InvalidArgument
            );
            assert!(is_sane, "{name}: {value}: {code:?}");
        }
    })
    .await;
}
