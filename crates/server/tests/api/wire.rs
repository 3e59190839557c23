//! Features of connections: compression, long metadata, and many cancelled requests at once.

use quorate_etcd_api::etcdserverpb::kv_client::KvClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::codec::CompressionEncoding::Gzip;

use crate::harness::{Cluster, in_time, put, range, with_metadata};
use crate::hostile_http::{PREFACE, frame};

#[tokio::test]
async fn a_compressed_request_is_answered_compressed() {
    let cluster = Cluster::start(1).await;
    let channel = cluster.client(0).channel;
    let value = "x".repeat(100_000);
    let mut compressing = KvClient::new(channel.clone())
        .send_compressed(Gzip)
        .accept_compressed(Gzip);
    compressing.put(put("a", &value)).await.unwrap();
    let answer = compressing.range(range("a", "")).await.unwrap();
    assert_eq!(answer.metadata().get("grpc-encoding").unwrap(), "gzip");
    assert_eq!(answer.into_inner().kvs[0].value, value);

    let mut able = KvClient::new(channel).accept_compressed(Gzip);
    let answer = able.range(range("a", "")).await.unwrap();
    assert_eq!(
        answer.metadata().get("grpc-encoding"),
        None,
        "it did not ask for it"
    );
    assert_eq!(answer.into_inner().kvs[0].value, value);
}

/// A small compressed message can exceed the size limit when it is decompressed.
#[tokio::test]
async fn what_is_compressed_has_the_same_bound() {
    let (_cluster, mut client) = Cluster::start_with_client(1).await;
    let mut compressing = KvClient::new(client.channel.clone()).send_compressed(Gzip);
    let status = compressing
        .put(put("a", &"x".repeat(32 << 20)))
        .await
        .unwrap_err();
    assert!(status.message().contains("limit"), "{status}");
    client.put("a", "1").await;
}

#[tokio::test]
async fn metadata_may_be_long() {
    let (_cluster, mut client) = Cluster::start_with_client(1).await;
    for length in [20_000, 200_000] {
        let request = with_metadata(range("a", ""), "x-long", &"x".repeat(length));
        client.kv.range(request).await.unwrap();
    }
}

/// Requests that are cancelled at once, followed by a ping.
fn taken_back(count: u32) -> Vec<u8> {
    // POST, http, and the path and authority as literals (RFC 7541, section 6.2.2).
    let path = b"/etcdserverpb.KV/Range";
    let length = u8::try_from(path.len()).unwrap();
    let block = [&[0x83, 0x86, 0x04, length][..], path, &[0x01, 1, b'a']].concat();
    let requests = (0..count).flat_map(|n| {
        let stream = 2 * n + 1;
        [frame(1, 4, stream, &block), frame(3, 0, stream, &[0, 0, 0, 8])].concat()
    });
    let (settings, ping) = (frame(4, 0, 0, &[]), frame(6, 0, 0, &[7; 8]));
    [PREFACE, &settings, &requests.collect::<Vec<u8>>(), &ping].concat()
}

/// The type of the first frame that is neither SETTINGS nor WINDOW_UPDATE.
async fn outcome(stream: &mut TcpStream) -> u8 {
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).await.unwrap();
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        stream.read_exact(&mut vec![0; length as usize]).await.unwrap();
        if !matches!(head[3], 4 | 8) {
            return head[3];
        }
    }
}

/// If the server stalls, all waiting requests time out together, and their clients cancel them.
#[tokio::test]
async fn a_connection_outlives_many_requests_that_are_taken_back() {
    const PING: u8 = 6;
    let cluster = Cluster::start(1).await;
    let mut stream = cluster.connect(0).await;
    stream.write_all(&taken_back(200)).await.unwrap();
    assert_eq!(in_time(outcome(&mut stream)).await, PING);
}
