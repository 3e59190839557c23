//! Members with a cluster secret: the bootstrap, the certificate allowlist and the move from plaintext.

use std::path::PathBuf;
use std::time::Duration;

use futures::StreamExt;
use quorate_etcd_api::authpb::permission::Type;
use quorate_etcd_api::etcdserverpb::*;
use quorate_server::{Server, ServerConfig, StartOptions, TlsProtocol};
use quorate_tls::{CertificateRecord, ClusterSecret, Connector, PemCredentials};
use tonic::{Code, Status};

use crate::harness::*;
use crate::http::{Page, ask, request};
use crate::tls::{channel, https, https_peers};
use crate::users::{cheap, check_denied, password};
use crate::watch::Stream;

struct Fixture {
    secret: ClusterSecret,
    file: PathBuf,
    _directory: Scratch,
}

impl Fixture {
    fn new() -> Self {
        let directory = Scratch::new();
        let file = directory.path().join("secret");
        Self {
            secret: ClusterSecret::create(&file).unwrap(),
            file,
            _directory: directory,
        }
    }

    fn secure(&self, config: &mut ServerConfig) {
        cheap(config);
        https_peers(config);
        config.listen_client_urls = https(&config.listen_client_urls);
        config.use_cluster_secret(&self.file, TlsProtocol::default());
    }

    async fn start(&self, size: usize) -> Cluster {
        Cluster::start_with(size, |config| self.secure(config)).await
    }

    fn issue(&self, user: &str) -> (PemCredentials, CertificateRecord) {
        self.secret
            .issue_client(user, Duration::from_secs(86_400))
            .unwrap()
    }

    fn client(&self, cluster: &Cluster, member: usize, credentials: &PemCredentials) -> Client {
        let connector = Connector::from_pem(&self.file, credentials, &[b"h2"]).unwrap();
        Client::new(channel(cluster, member, connector))
    }

    fn operator(&self, cluster: &Cluster) -> Client {
        self.client(cluster, 0, &self.secret.issue_operator().unwrap())
    }

    async fn fetch(&self, cluster: &Cluster, credentials: &PemCredentials, request: &str) -> Page {
        let connector = Connector::from_pem(&self.file, credentials, &[b"http/1.1"]).unwrap();
        let stream = connector
            .connect("127.0.0.1", cluster.connect(0).await, TIMEOUT)
            .await;
        ask(stream.unwrap(), request).await.unwrap()
    }
}

/// Creates the user `alice`, who may use the key `a`, and registers her certificate.
async fn register_alice(root: &mut Client, record: &CertificateRecord) {
    root.user_add("alice").await.unwrap();
    for role in ["writer", &record.to_string()] {
        root.role_add(role).await.unwrap();
        root.grant_role("alice", role).await.unwrap();
    }
    root.permit("writer", Type::Readwrite, "a", "").await.unwrap();
}

async fn delete_role(root: &mut Client, role: impl ToString) -> Result<(), Status> {
    let role = role.to_string();
    root.auth
        .role_delete(AuthRoleDeleteRequest { role })
        .await
        .map(drop)
}

fn check_rejected(result: Result<(), Status>) {
    let status = result.unwrap_err();
    assert_eq!(status.code(), Code::PermissionDenied, "{status}");
    check_says(status.message(), &["has been revoked"]);
}

async fn check_schemes(client: &mut Client, prefix: &str) {
    for member in client.members().await {
        assert!(member.client_ur_ls[0].starts_with(prefix), "{member:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_is_accepted_only_while_it_is_registered() {
    let fixture = Fixture::new();
    let cluster = fixture.start(3).await;
    let mut root = fixture.operator(&cluster);
    let (credentials, record) = fixture.issue("alice");
    let mut alice = fixture.client(&cluster, 1, &credentials);
    check_rejected(alice.try_put("a").await);

    register_alice(&mut root, &record).await;
    alice.put("a", "1").await;
    check_denied(alice.try_put("b").await);
    let mut stream = Stream::open(&mut alice).await;
    stream.create(watch("a", "")).await;
    alice.log_in("alice", &password("alice")).await.unwrap();

    delete_role(&mut root, record).await.unwrap();
    assert!(!matches!(in_time(stream.responses.next()).await, Some(Ok(_))));
    let mut revoked = fixture.client(&cluster, 1, &credentials);
    check_rejected(revoked.try_put("a").await);
    check_rejected(revoked.showing(alice.token()).try_put("a").await);
    check_rejected(revoked.log_in("alice", &password("alice")).await);
    for path in ["/metrics", "/v3/kv/range", "/dashboard/api/hello"] {
        let page = fixture
            .fetch(&cluster, &credentials, &request("POST", path, "", ""))
            .await;
        assert_eq!(page.status, 403, "{path}: {page:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_authenticates_gateway_requests_except_from_browsers() {
    let fixture = Fixture::new();
    let cluster = fixture.start(1).await;
    let (credentials, record) = fixture.issue("alice");
    register_alice(&mut fixture.operator(&cluster), &record).await;
    let put_with = async |headers| {
        let put = request("POST", "/v3/kv/put", headers, r#"{"key":"YQ=="}"#);
        fixture.fetch(&cluster, &credentials, &put).await
    };

    assert_eq!(put_with("").await.status, 200);
    for header in ["Origin: null\r\n", "Sec-Fetch-Site: cross-site\r\n"] {
        assert_eq!(put_with(header).await.status, 403);
    }
    let own_page = put_with("Sec-Fetch-Site: same-origin\r\n").await;
    check_says(own_page.body, &["user name is empty"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn tonic_client_without_the_cluster_secret_cannot_delete_a_record() {
    let fixture = Fixture::new();
    let mut cluster = fixture.start(1).await;
    let (admin, record) = fixture.issue("root");
    let mut options = StartOptions::default();
    options.admin_certificate = Some(record.clone());
    cluster.restart_with(0, options).await;

    let mut root = fixture.client(&cluster, 0, &admin);
    let deleted = delete_role(&mut root, record).await;
    check_says(deleted.unwrap_err(), &["quorate credentials revoke"]);
    root.put("a", "1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bootstrap_cannot_be_undone_or_repeated() {
    let fixture = Fixture::new();
    let mut cluster = fixture.start(1).await;
    let (admin, record) = fixture.issue("root");
    let mut options = StartOptions::default();
    options.admin_certificate = Some(record.clone());
    cluster.restart_with(0, options.clone()).await;
    fixture.client(&cluster, 0, &admin).put("a", "1").await;

    let mut root = fixture.operator(&cluster);
    let disabled = root.auth.auth_disable(AuthDisableRequest {}).await;
    check_says(disabled.unwrap_err(), &["cannot disable authentication"]);
    let deleted = delete_role(&mut root, format!("initial-admin:{}", record.serial)).await;
    check_says(deleted.unwrap_err(), &["cannot delete this role"]);

    delete_role(&mut root, record).await.unwrap();
    cluster.restart_with(0, options).await;
    check_rejected(fixture.client(&cluster, 0, &admin).try_put("a").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn plaintext_cluster_moves_to_tls_with_two_rolling_restarts() {
    let fixture = Fixture::new();
    let mut cluster = Cluster::start(3).await;
    let (admin, record) = fixture.issue("root");
    let mut options = StartOptions::default();
    options.admin_certificate = Some(record);

    options.allow_plaintext = true;
    for member in 0..3 {
        cluster.change(member, |config| fixture.secure(config));
        cluster.restart_with(member, options.clone()).await;
        cluster.client(member).put("a", "1").await;
        check_schemes(&mut cluster.client(2), "http://").await;
        check_schemes(&mut fixture.client(&cluster, member, &admin), "https://").await;
    }
    let mut root = fixture.client(&cluster, 2, &admin);
    let mut stream = Stream::open(&mut root).await;
    stream.create(watch("b", "")).await;

    options.allow_plaintext = false;
    cluster.restart_with(0, options.clone()).await;
    assert!(root.auth_status().await.enabled);
    root.put("b", "1").await;
    assert_eq!(stream.next_keys().await, ["b"]);
    for member in 1..3 {
        cluster.restart_with(member, options.clone()).await;
        assert!(fixture.client(&cluster, member, &admin).get("a").await.is_some());
        // This method needs no login, so only the port can refuse it.
        assert!(
            cluster
                .client(member)
                .auth
                .auth_status(AuthStatusRequest {})
                .await
                .is_err()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_that_bypass_the_allowlist_are_refused() {
    let fixture = Fixture::new();
    let mut cluster = fixture.start(1).await;
    cluster.stop(0).await;

    for url in ["http://127.0.0.1:0", "unix://client.sock"] {
        let mut config = cluster.config(0).clone();
        config.listen_client_urls.push(url.parse().unwrap());
        check_says(config.check().unwrap_err(), &[url, "without a certificate"]);
    }
    let mut options = StartOptions::default();
    options.hosts_replicator = true;
    let started = Server::start_with(cluster.config(0).clone(), options).await;
    check_says(started.err().unwrap(), &["--replicate-from"]);
}
