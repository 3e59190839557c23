//! Runs the replicator against clusters that are down.

use super::*;
use crate::{Address, Connector, Token};
use futures::future::{BoxFuture, LocalBoxFuture, pending};
use tokio::net::TcpStream;
use tonic::Status;
use tonic::codegen::http::Response;
use tonic::transport::Channel;

#[tokio::test(start_paused = true)]
async fn an_outdated_request_does_not_restore_trust_in_the_replica() {
    let cluster = |side| Cluster::new(side, Rc::new(Unresponsive), Vec::new());
    let pair = Pair::new(cluster(Side::Old), cluster(Side::New));
    let replicator = Replicator::new(&pair);
    for (equal_since, is_distrusted) in [(Some(1), false), (None, true), (Some(1), true)] {
        let found = Pairing {
            phase: Phase::Preparing.into(),
            equal_since,
            takeover: Some(Box::default()),
            ..Pairing::default()
        };
        Box::pin(replicator.drive(found)).await.unwrap_err();
        assert_eq!(replicator.distrusts_replica.get(), is_distrusted);
    }
}

struct Unresponsive;

impl Connector for Unresponsive {
    fn connect<'a>(&'a self, _: &'a Address) -> LocalBoxFuture<'a, Result<Channel, String>> {
        Box::pin(pending())
    }

    fn log_in(&self, _: Channel) -> LocalBoxFuture<'_, Result<Token, Status>> {
        Box::pin(pending())
    }

    fn page<'a>(
        &'a self,
        _: &'a Address,
        _: &'a str,
    ) -> LocalBoxFuture<'a, Result<Response<String>, String>> {
        Box::pin(pending())
    }

    fn open_tcp(&self, _: &str) -> BoxFuture<'static, std::io::Result<TcpStream>> {
        Box::pin(pending())
    }

    fn request_timeout(&self) -> Duration {
        Duration::from_secs(1)
    }

    fn login_flags(&self) -> (&'static str, &'static str) {
        ("--user", "--cert")
    }
}
