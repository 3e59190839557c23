//! A gRPC server that does nothing: stock tonic on hyper, with Quorate's allocator. It shows the cost of gRPC alone.
//!
//! It answers `quorate bench put` and `quorate bench range` with messages as large as those of a real server.

use anyhow::Context;
use bytes::Bytes;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate_etcd_api::etcdserverpb::kv_server::{Kv, KvServer};
use quorate_etcd_api::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RangeStreamResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use quorate_etcd_api::mvccpb::KeyValue;
use std::net::SocketAddr;
use tokio::net::TcpListener;
use tonic::codegen::Service;
use tonic::{Request, Response, Status};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Address to listen on, such as 127.0.0.1:23790
    listen: SocketAddr,
    /// Bytes in the value that each read returns
    #[arg(long, value_name = "BYTES", default_value_t = 256)]
    val_size: u32,
}

#[tokio::main]
pub(crate) async fn run(options: &Options) -> anyhow::Result<()> {
    let value = quorate_bench::random_value(options.val_size as usize);
    let server = KvServer::new(Empty { value });
    let listener = TcpListener::bind(options.listen).await;
    let listener = listener.with_context(|| format!("cannot listen on {}", options.listen))?;
    let mut http = http2::Builder::new(TokioExecutor::new());
    http.max_concurrent_streams(None);
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let server = server.clone();
        let service = service_fn(move |request| server.clone().call(request));
        tokio::spawn(http.serve_connection(TokioIo::new(stream), service));
    }
}

struct Empty {
    value: Bytes,
}

#[tonic::async_trait]
impl Kv for Empty {
    type RangeStreamStream = futures::stream::Empty<Result<RangeStreamResponse, Status>>;

    async fn range(&self, request: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        let found = KeyValue {
            key: request.into_inner().key,
            create_revision: HEADER.revision,
            mod_revision: HEADER.revision,
            version: 1,
            value: self.value.clone(),
            lease: 0,
        };
        Ok(Response::new(RangeResponse {
            header: Some(HEADER),
            kvs: vec![found],
            more: false,
            count: 1,
        }))
    }

    async fn put(&self, _: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        Ok(Response::new(PutResponse {
            header: Some(HEADER),
            prev_kv: None,
        }))
    }

    async fn range_stream(
        &self,
        _: Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        Err(unserved())
    }

    async fn delete_range(
        &self,
        _: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        Err(unserved())
    }

    async fn txn(&self, _: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        Err(unserved())
    }

    async fn compact(&self, _: Request<CompactionRequest>) -> Result<Response<CompactionResponse>, Status> {
        Err(unserved())
    }
}

fn unserved() -> Status {
    Status::unimplemented("the empty server answers only Put and Range")
}

/// Real ids are random, and take nine or ten bytes.
const HEADER: ResponseHeader = ResponseHeader {
    cluster_id: u64::MAX,
    member_id: u64::MAX >> 1,
    revision: 100_000,
    raft_term: 2,
};
