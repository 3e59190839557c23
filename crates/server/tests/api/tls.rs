//! TLS on the client port and between members, with valid and invalid certificates.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use http::Uri;
use hyper_util::rt::TokioIo;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::authpb::permission::Type;
use quorate_etcd_api::etcdserverpb::*;
use quorate_server::{
    ClientTls, Clients, CommonNames, InitialCluster, KeyPairFiles, MemberTls, PeerTls, Scheme, ServerConfig,
    StartError, TlsPolicy, TlsProtocol,
};
use quorate_tls::testing::{Authority, Leaf};
use quorate_tls::{Connector, Trust};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};

use crate::harness::*;
use crate::http::{ask, request};
use crate::users::{cheap, check_denied, password};
use crate::watch::Stream;

/// A certificate authority for clients and one for peers, with the directory of their certificates.
struct World {
    clients: Authority,
    peers: Authority,
    directory: Scratch,
}

impl World {
    fn new() -> World {
        World {
            clients: Authority::new("clients"),
            peers: Authority::new("peers"),
            directory: Scratch::new(),
        }
    }

    fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Requires clients to present certificates from the authority for clients.
    fn secure_clients(&self, config: &mut ServerConfig) {
        config.listen_client_urls = https(&config.listen_client_urls);
        config.client_tls = Some(ClientTls::Certificate {
            pair: self.server_pair(),
            clients: Clients::CertifiedBy(self.clients.write(self.path(), "client-ca")),
            terms: TlsPolicy::default(),
            names: CommonNames::Users,
        });
    }

    /// Issues a certificate for all servers. Each call issues a new one.
    fn server_pair(&self) -> KeyPairFiles {
        self.clients
            .issue(self.path(), "server", &Leaf::for_hosts(["127.0.0.1"]))
    }

    /// Requires peers to present certificates from the authority for peers.
    fn secure_peers(&self, config: &mut ServerConfig) {
        https_peers(config);
        let own = config.listen_peer_urls[0].host().to_owned();
        let pair = self.peers.issue(
            self.path(),
            &format!("peer-{}", config.name),
            &Leaf::for_hosts([own]),
        );
        let ca = self.peers.write(self.path(), "peer-ca");
        config.peer_tls = Some(MemberTls::Certificates(PeerTls::mutual(pair, ca)));
    }

    /// The TLS settings of a client that presents `leaf`, or no certificate.
    fn connector(&self, leaf: Option<&Leaf>) -> Connector {
        let pair = leaf.map(|leaf| self.clients.issue(self.path(), "client", leaf));
        self.connector_with(pair)
    }

    /// A client of the first member that presents `leaf`.
    fn client(&self, cluster: &Cluster, leaf: Leaf) -> Client {
        Client::new(channel(cluster, 0, self.connector(Some(&leaf))))
    }

    fn connector_with(&self, pair: Option<KeyPairFiles>) -> Connector {
        let trust = Trust::CertifiedBy(self.clients.write(self.path(), "trusted"));
        Connector::open(pair, &trust, &[b"h2"]).unwrap()
    }
}

pub(crate) fn https(urls: &[quorate_server::Url]) -> Vec<quorate_server::Url> {
    let urls = urls.iter().cloned();
    urls.map(|url| url.with_scheme(Scheme::Https)).collect()
}

pub(crate) fn https_peers(config: &mut ServerConfig) {
    config.listen_peer_urls = https(&config.listen_peer_urls);
    config.initial_advertise_peer_urls = https(&config.initial_advertise_peer_urls);
    let mut cluster = InitialCluster::default();
    for (name, urls) in config.initial_cluster.iter() {
        for url in urls {
            cluster.insert(name, url.clone().with_scheme(Scheme::Https));
        }
    }
    config.initial_cluster = cluster;
}

/// Opens a TLS channel to a member.
pub(crate) fn channel(cluster: &Cluster, member: usize, connector: Connector) -> Channel {
    let addr = cluster.addr(member);
    let connector = Arc::new(connector);
    let connect = move |_: Uri| {
        let connector = Arc::clone(&connector);
        async move {
            let stream = TcpStream::connect(addr).await?;
            let connected = connector.connect("127.0.0.1", stream, TIMEOUT).await;
            connected.map(TokioIo::new).map_err(std::io::Error::other)
        }
    };
    let endpoint = Endpoint::from_shared(format!("https://{addr}")).unwrap();
    endpoint.connect_with_connector_lazy(tower::service_fn(connect))
}

async fn put_over(channel: Channel) -> Result<(), tonic::Status> {
    Client::new(channel).put_value("key", "1").await
}

#[tokio::test(flavor = "multi_thread")]
async fn members_and_clients_by_tls_with_authorities_of_their_own() {
    let world = World::new();
    let cluster = Cluster::start_with(3, |config| {
        world.secure_clients(config);
        world.secure_peers(config);
    })
    .await;
    for member in 0..3 {
        let connector = world.connector(Some(&Leaf::named("alice")));
        put_over(channel(&cluster, member, connector)).await.unwrap();
    }
    let members = world.client(&cluster, Leaf::named("alice")).members().await;
    for member in &members {
        let urls = member.peer_ur_ls.iter().chain(&member.client_ur_ls);
        assert!(urls.clone().count() == 2, "{member:?}");
        assert!(
            urls.into_iter().all(|url| url.starts_with("https://")),
            "{member:?}"
        );
    }
    // A certificate for peers is not valid for clients.
    let pair = world.peers.issue(world.path(), "intruder", &Leaf::named("alice"));
    let error = put_over(channel(&cluster, 0, world.connector_with(Some(pair)))).await;
    assert!(error.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_without_a_good_certificate_is_refused() {
    let world = World::new();
    let cluster = Cluster::start_with(1, |config| world.secure_clients(config)).await;
    let strangers = Authority::new("strangers");
    let strange = strangers.issue(world.path(), "strange", &Leaf::named("root"));
    let cases = [
        ("none", world.connector(None)),
        ("expired", world.connector(Some(&Leaf::named("root").expired()))),
        ("another authority's", world.connector_with(Some(strange))),
    ];
    for (what, connector) in cases {
        let refused = put_over(channel(&cluster, 0, connector)).await;
        assert!(refused.is_err(), "{what}");
    }
    let plain = cluster.client(0).channel;
    assert!(put_over(plain).await.is_err(), "plain text");
    world.client(&cluster, Leaf::named("root")).put("key", "1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_stalls_is_cut_and_harms_nobody() {
    let world = World::new();
    let cluster = Cluster::start_with(1, |config| world.secure_clients(config)).await;
    let mut stalled = Vec::new();
    for _ in 0..50 {
        let mut stream = cluster.connect(0).await;
        // The beginning of a TLS handshake.
        stream.write_all(&[22, 3, 1, 2, 0, 1]).await.unwrap();
        stalled.push(stream);
    }
    world.client(&cluster, Leaf::named("alice")).put("key", "1").await;
    let deadline = Instant::now() + TIMEOUT;
    for mut stream in stalled {
        let mut rest = Vec::new();
        let closed = tokio::time::timeout(deadline - Instant::now(), stream.read_to_end(&mut rest)).await;
        assert!(closed.is_ok(), "it was not cut");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_certificates_count_while_it_runs() {
    let world = World::new();
    let cluster = Cluster::start_with(1, |config| world.secure_clients(config)).await;
    let old = channel(&cluster, 0, world.connector(Some(&Leaf::named("alice"))));
    put_over(old.clone()).await.unwrap();

    // From here on, both directions use certificates of another authority.
    let next = Authority::new("next");
    next.issue(world.path(), "server", &Leaf::for_hosts(["127.0.0.1"]));
    let ca = next.write(world.path(), "client-ca");
    let pair = next.issue(world.path(), "client", &Leaf::named("alice"));
    retry(async || {
        let connector = Connector::open(Some(pair.clone()), &Trust::CertifiedBy(ca.clone()), &[b"h2"]);
        put_over(channel(&cluster, 0, connector.unwrap())).await
    })
    .await;
    let late = world.connector(Some(&Leaf::named("alice")));
    assert!(put_over(channel(&cluster, 0, late)).await.is_err());
    put_over(old)
        .await
        .expect("a connection outlives what it began with");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_self_signed_certificate_is_made_for_those_who_want_no_files() {
    let world = World::new();
    let cluster = Cluster::start_with(3, |config| {
        https_peers(config);
        config.peer_tls = Some(MemberTls::Automatic(TlsProtocol::default()));
        config.listen_client_urls = https(&config.listen_client_urls);
        config.client_tls = Some(ClientTls::Automatic(TlsProtocol::default()));
    })
    .await;
    let made = cluster.config(0).data_dir.join("tls/client-cert.pem");
    let connector = Connector::open(None, &Trust::CertifiedBy(made), &[b"h2"]).unwrap();
    put_over(channel(&cluster, 0, connector)).await.unwrap();
    let strict = world.connector(None);
    assert!(put_over(channel(&cluster, 0, strict)).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_joins_asks_by_tls() {
    let world = World::new();
    let mut cluster = Cluster::start_with(1, |config| world.secure_peers(config)).await;
    let mut config = cluster.room("m2");
    world.secure_peers(&mut config);
    let mut client = cluster.client(0);
    let url = config.listen_peer_urls[0].clone();
    let refused = client.add_voter(url.clone().with_scheme(Scheme::Http)).await;
    check_says(refused.unwrap_err().message(), &["https://HOST:PORT"]);
    client.add_voter(url).await.unwrap();
    let index = cluster.join_ready(config).await;
    cluster.client(index).put_again_and_again("key", "1").await;
    // Before a third member is added, each voter is contacted over TLS.
    let third = own_url().with_scheme(Scheme::Https);
    for asked in [0, index] {
        let mut client = cluster.client(asked);
        // The member judges the change by the members that it knows, so it must have heard of the last removal.
        client.members().await;
        let added = client.add_voter(&third).await.unwrap();
        client.remove(added.member.unwrap().id).await.unwrap();
    }
}

#[tokio::test]
async fn certificates_that_cannot_be_used_are_named_before_anything_is_made() {
    let world = World::new();
    let mut config = ServerConfig::new("m1", world.path().join("data"));
    config.listen_client_urls = vec!["https://127.0.0.1:0".parse().unwrap()];
    config.listen_peer_urls = vec![quorate_server::Url::new("127.0.0.1", 0)];
    config.client_tls = Some(ClientTls::Certificate {
        pair: KeyPairFiles {
            cert_file: world.path().join("no-such.pem"),
            ..world.server_pair()
        },
        clients: Clients::Anyone,
        terms: TlsPolicy::default(),
        names: CommonNames::Unused,
    });
    let data_dir = config.data_dir.clone();
    let error = refusal_of(config).await;
    assert!(matches!(error, StartError::Tls(_)), "{error}");
    check_says(error, &["no-such.pem"]);
    assert!(!data_dir.exists());
}

/// Starts a member that asks clients for certificates, with the users root and alice. Returns it with a client that has
/// the certificate of root.
async fn guarded(world: &World, common_names: CommonNames) -> (Cluster, Client) {
    let cluster = Cluster::start_with(1, |config| {
        world.secure_clients(config);
        cheap(config);
        if let Some(ClientTls::Certificate { names, .. }) = &mut config.client_tls {
            *names = common_names;
        }
    })
    .await;
    let mut root = world.client(&cluster, Leaf::named("root"));
    // The role root always exists, or is created by the client that turns authentication on.
    root.role_add("root").await.unwrap();
    root.set_up_users().await;
    (cluster, root)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_name_in_a_certificate_is_the_user_of_who_shows_no_token() {
    let world = World::new();
    let (cluster, mut root) = guarded(&world, CommonNames::Users).await;

    let mut alices = world.client(&cluster, Leaf::named("alice"));
    alices.put("a/1", "1").await;
    check_denied(alices.kv.put(put("x", "1")).await);
    check_denied(alices.auth.user_list(AuthUserListRequest {}).await);
    // Changes of users and roles require no new login.
    root.permit("r", Type::Readwrite, "x", "").await.unwrap();
    alices.put("x", "1").await;

    let mut mallory = world.client(&cluster, Leaf::named("mallory"));
    check_denied(mallory.try_put("a/1").await);
    for leaf in [Leaf::default(), Leaf::named("alice").and_named("root")] {
        let mut nobody = world.client(&cluster, leaf);
        check_error(nobody.try_put("a/1").await, EtcdError::UserEmpty);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_goes_before_a_certificate() {
    let world = World::new();
    let (_cluster, mut root) = guarded(&world, CommonNames::Users).await;
    let mut alice = root.clone();
    alice.log_in("alice", &password("alice")).await.unwrap();
    root.put("x", "1").await;
    check_denied(alice.try_put("x").await);
    alice.put("a/1", "1").await;
    let stale = root.showing(Some("no-token")).try_put("a/1").await;
    check_error(stale, EtcdError::InvalidAuthToken);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_gateway_makes_nobody_a_user_by_a_certificate() {
    let world = World::new();
    let (cluster, mut root) = guarded(&world, CommonNames::Users).await;
    let pair = world.clients.issue(world.path(), "http", &Leaf::named("alice"));
    let trust = Trust::CertifiedBy(world.clients.write(world.path(), "trusted"));
    let connector = Connector::open(Some(pair), &trust, &[b"http/1.1"]).unwrap();
    let stream = connector.connect("127.0.0.1", cluster.connect(0).await, TIMEOUT);
    let put_a_1 = request("POST", "/v3/kv/put", "", r#"{"key":"YS8x","value":"MQ=="}"#);
    let answer = ask(stream.await.unwrap(), &put_a_1).await.unwrap();
    check_says(answer.body, &["user name is empty"]);

    // As in etcd, a client may claim that its call comes from the gateway, since it gains nothing by that.
    let request = with_metadata(put("b", "1"), "grpcgateway-accept", "*/*");
    check_error(root.kv.put(request).await, EtcdError::UserEmpty);
}

#[tokio::test(flavor = "multi_thread")]
async fn names_in_certificates_mean_nothing_unless_they_are_asked_for() {
    let world = World::new();
    let (_cluster, mut root) = guarded(&world, CommonNames::Unused).await;
    check_error(root.try_put("b").await, EtcdError::UserEmpty);
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_was_revoked_is_refused_at_every_listener() {
    let world = World::new();
    let host = own_host();
    let ports = free_ports(&host, 3);
    let url = |port: &u16| -> quorate_server::Url { format!("https://{host}:{port}").parse().unwrap() };
    let cluster = Cluster::start_with(1, |config| {
        world.secure_clients(config);
        config.listen_client_urls = ports[..2].iter().map(url).collect();
        config.listen_metrics_urls = ports[2..].iter().map(url).collect();
        if let Some(ClientTls::Certificate { terms, .. }) = &mut config.client_tls {
            terms.revoked_file = Some(world.clients.revoke(world.path(), "revoked", &[7]));
        }
    })
    .await;
    let page = async |port: &u16, leaf: &Leaf| {
        let pair = world.clients.issue(world.path(), "client", leaf);
        let connector = Connector::open(Some(pair), &Trust::Anyone, &[b"http/1.1"]).unwrap();
        let stream = TcpStream::connect((host.as_str(), *port)).await?;
        let stream = connector.connect(&host, stream, TIMEOUT).await;
        let stream = stream.map_err(std::io::Error::other)?;
        ask(stream, &request("GET", "/health", "", "")).await
    };
    for port in &ports {
        let good = page(port, &Leaf::named("alice").numbered(8)).await.unwrap();
        assert_eq!(good.status, 200, "{good:?}");
        assert!(
            page(port, &Leaf::named("alice").numbered(7)).await.is_err(),
            "{port}"
        );
    }
    drop(cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_ends_when_its_certificate_is_revoked() {
    let world = World::new();
    let cluster = Cluster::start_with(1, |config| {
        world.secure_clients(config);
        if let Some(ClientTls::Certificate { terms, .. }) = &mut config.client_tls {
            terms.revoked_file = Some(world.clients.revoke(world.path(), "revoked", &[9]));
        }
    })
    .await;
    let watch = async |leaf: Leaf| {
        let mut client = world.client(&cluster, leaf);
        let mut stream = Stream::open(&mut client).await;
        stream.create(watch("key", "")).await;
        (client, stream)
    };
    let (_bob, mut bobs) = watch(Leaf::named("bob").numbered(7)).await;
    let (mut alice, mut alices) = watch(Leaf::named("alice").numbered(8)).await;
    world.clients.revoke(world.path(), "revoked", &[9, 7]);
    let ended = tokio::time::timeout(TIMEOUT, bobs.responses.message()).await;
    let ended = ended.expect("the connection of a revoked certificate goes on");
    assert!(ended.is_err(), "{ended:?}");
    alice.put("key", "1").await;
    let told = alices.next().await;
    assert_eq!(told.events.len(), 1, "{told:?}");
}

/// One port can serve both an `http://` and an `https://` URL, and a Unix socket can be added.
#[tokio::test(flavor = "multi_thread")]
async fn one_port_serves_with_and_without_tls() {
    let world = World::new();
    let socket = world.path().join("clients.sock");
    let cluster = Cluster::start_with(1, |config| {
        world.secure_clients(config);
        let plain = own_url();
        config.listen_client_urls = vec![
            plain.clone(),
            plain.with_scheme(Scheme::Https),
            format!("unix://{}", socket.display()).parse().unwrap(),
        ];
    })
    .await;
    cluster.client(0).put("plain", "1").await;
    world.client(&cluster, Leaf::named("alice")).put("key", "1").await;
    let nobody = channel(&cluster, 0, world.connector(None));
    assert!(
        put_over(nobody).await.is_err(),
        "TLS still asks for a certificate"
    );

    let connect = move |_: Uri| {
        let path = socket.clone();
        async move { tokio::net::UnixStream::connect(path).await.map(TokioIo::new) }
    };
    let endpoint = Endpoint::from_static("http://localhost");
    let by_socket = endpoint.connect_with_connector_lazy(tower::service_fn(connect));
    put_over(by_socket).await.unwrap();
}
