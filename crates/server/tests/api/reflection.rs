//! Server reflection, used like by `grpcurl list` and `describe`.

use prost::Message;
use prost_types::FileDescriptorProto;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1alpha;

use crate::harness::{Cluster, ok};

async fn ask(cluster: &Cluster, request: MessageRequest) -> Result<MessageResponse, tonic::Status> {
    let request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(request),
    };
    let mut client = ServerReflectionClient::new(cluster.client(0).channel);
    let requests = futures::stream::iter([request]);
    let mut responses = ok(client.server_reflection_info(requests).await);
    Ok(responses.message().await?.unwrap().message_response.unwrap())
}

const SERVICES: [&str; 10] = [
    "etcdserverpb.Auth",
    "etcdserverpb.Cluster",
    "etcdserverpb.KV",
    "etcdserverpb.Lease",
    "etcdserverpb.Maintenance",
    "etcdserverpb.Watch",
    "grpc.health.v1.Health",
    "grpc.reflection.v1.ServerReflection",
    "v3electionpb.Election",
    "v3lockpb.Lock",
];

#[tokio::test]
async fn every_service_is_listed() {
    let cluster = Cluster::start(1).await;
    let answer = ask(&cluster, MessageRequest::ListServices(String::new()))
        .await
        .unwrap();
    let MessageResponse::ListServicesResponse(list) = answer else {
        panic!("{answer:?}");
    };
    let mut names: Vec<String> = list.service.into_iter().map(|service| service.name).collect();
    names.sort();
    assert_eq!(names, SERVICES);
}

#[tokio::test]
async fn a_symbol_has_its_file() {
    let cluster = Cluster::start(1).await;
    let symbol = MessageRequest::FileContainingSymbol("v3lockpb.Lock".to_owned());
    let answer = ask(&cluster, symbol).await.unwrap();
    let MessageResponse::FileDescriptorResponse(files) = answer else {
        panic!("{answer:?}");
    };
    let file = FileDescriptorProto::decode(files.file_descriptor_proto[0].as_slice()).unwrap();
    assert_eq!((file.package(), file.service[0].method.len()), ("v3lockpb", 2));
    let unknown = MessageRequest::FileContainingSymbol("v3lockpb.Nothing".to_owned());
    let status = ask(&cluster, unknown).await.unwrap_err();
    assert_eq!(status.code(), tonic::Code::NotFound);
}

#[tokio::test]
async fn the_older_version_answers_too() {
    let cluster = Cluster::start(1).await;
    let request = v1alpha::ServerReflectionRequest {
        host: String::new(),
        message_request: Some(v1alpha::server_reflection_request::MessageRequest::ListServices(
            String::new(),
        )),
    };
    let channel = cluster.client(0).channel;
    let mut client = v1alpha::server_reflection_client::ServerReflectionClient::new(channel);
    let requests = futures::stream::iter([request]);
    let responses = client.server_reflection_info(requests).await.unwrap();
    let answer = responses.into_inner().message().await.unwrap().unwrap();
    assert!(format!("{answer:?}").contains("etcdserverpb.KV"), "{answer:?}");
}
