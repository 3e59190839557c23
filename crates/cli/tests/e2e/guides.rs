//! A node starts with the settings that well-known installers, charts and guides give to etcd. Only the
//! program behind the name `etcd` is another.

use crate::harness::process::Process;
use crate::harness::{TIMEOUT, run};
use crate::support::{Site, binary, patient_command};
use anyhow::ensure;
use quorate_tls::testing::{Authority, Leaf};
use std::net::Ipv4Addr;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::net::TcpSocket;

/// The way in which a guide starts etcd. `$ip` is its address and `$port` a free port; certificates are in
/// the directory `pki`.
struct Guide {
    what: &'static str,
    /// Lines of variables.
    environment: &'static str,
    arguments: &'static str,
    /// The configuration file, if there is one.
    file: &'static str,
    /// The name of the member.
    name: &'static str,
    /// The client URLs that the member advertises.
    client_urls: &'static [&'static str],
}

#[test]
fn a_node_starts_as_an_etcd_does() {
    std::thread::scope(|scope| {
        let started = GUIDES.iter().map(|guide| (guide, scope.spawn(|| start(guide))));
        for (guide, started) in started.collect::<Vec<_>>() {
            let outcome = started.join().unwrap_or_else(|_| panic!("{}", guide.what));
            outcome.unwrap_or_else(|error| panic!("{}: {error:#}", guide.what));
        }
    });
}

/// Starts a node, and asks it for its members and for what was written to it.
fn start(guide: &Guide) -> anyhow::Result<()> {
    let Site {
        dir: directory,
        address,
    } = Site::new();
    // While a socket is bound to the port, the system gives it to nobody. The node can use it, as nothing listens there.
    let reserved = TcpSocket::new_v4()?;
    reserved.set_reuseaddr(true)?;
    reserved.bind((Ipv4Addr::UNSPECIFIED, 0).into())?;
    let port = reserved.local_addr()?.port();
    let filled = |text: &str| {
        let text = text.replace("$ip", &address.to_string());
        text.replace("$port", &port.to_string())
    };
    write_certificates(directory.path(), address)?;
    symlink(binary(), directory.path().join("etcd"))?;
    let working_dir = directory.path().display().to_string();
    let mut words = vec!["env".to_owned(), "-i".to_owned(), "-C".to_owned(), working_dir];
    words.extend(guide.environment.lines().map(|line| filled(line.trim())));
    words.push("./etcd".to_owned());
    words.extend(guide.arguments.split_whitespace().map(filled));
    if !guide.file.is_empty() {
        std::fs::write(directory.path().join("etcd.yml"), filled(guide.file))?;
        words.extend(["--config-file", "etcd.yml"].map(str::to_owned));
    }
    let mut node = Process::spawn(&words, &directory.path().join("log"))?;
    let client_urls: Vec<String> = guide.client_urls.iter().map(|url| filled(url)).collect();
    let endpoint = client_urls[0].replace("0.0.0.0", &address.to_string());
    let ask = |words: &[&str]| ask(directory.path(), &endpoint, words);
    let started = Instant::now();
    let members = loop {
        node.check_running()?;
        match ask(&["member", "list", "-w", "json"]) {
            Ok(members) => break members,
            Err(error) if started.elapsed() > TIMEOUT => return Err(error.context(node.last_words())),
            Err(_) => std::thread::sleep(Duration::from_millis(50)),
        }
    };
    let members: serde_json::Value = serde_json::from_str(&members)?;
    let member = &members["members"][0];
    ensure!(member["name"] == guide.name, "{members}");
    ensure!(
        member["clientURLs"] == serde_json::json!(client_urls),
        "{members}"
    );
    ask(&["put", "k", "v"])?;
    ensure!(ask(&["get", "k"])? == "k\nv\n", "the value is another");
    node.terminate()?;
    Ok(())
}

/// Runs a command of etcdctl's.
fn ask(directory: &Path, endpoint: &str, words: &[&str]) -> anyhow::Result<String> {
    let mut command = patient_command(&format!("ctl --endpoints {endpoint}"));
    command.current_dir(directory);
    if endpoint.starts_with("https") {
        command.args("--cacert pki/ca.pem --cert pki/server.pem --key pki/server-key.pem".split(' '));
    }
    run(command.args(words))
}

/// Writes an authority and a certificate of it into `pki`.
fn write_certificates(directory: &Path, address: Ipv4Addr) -> anyhow::Result<()> {
    let pki = directory.join("pki");
    std::fs::create_dir(&pki)?;
    let authority = Authority::new("ca");
    authority.write(&pki, "ca");
    authority.issue(&pki, "server", &Leaf::for_hosts([address.to_string()]));
    Ok(())
}

const DEFAULTS: Guide = Guide {
    what: "",
    environment: "",
    arguments: "",
    file: "",
    name: "",
    client_urls: &["https://$ip:2379"],
};

const GUIDES: &[Guide] = &[
    Guide {
        what: "variables for a container",
        environment: "ETCD_DATA_DIR=data
            ETCD_NAME=etcd1
            ETCD_ADVERTISE_CLIENT_URLS=https://$ip:2379
            ETCD_INITIAL_ADVERTISE_PEER_URLS=https://$ip:2380
            ETCD_INITIAL_CLUSTER=etcd1=https://$ip:2380
            ETCD_INITIAL_CLUSTER_STATE=new
            ETCD_INITIAL_CLUSTER_TOKEN=k8s
            ETCD_LISTEN_CLIENT_URLS=https://$ip:2379,https://$ip:4001
            ETCD_LISTEN_PEER_URLS=https://$ip:2380
            ETCD_METRICS=basic
            ETCD_PROXY=off
            ETCD_ELECTION_TIMEOUT=5000
            ETCD_HEARTBEAT_INTERVAL=250
            ETCD_AUTO_COMPACTION_RETENTION=8
            ETCD_STRICT_RECONFIG_CHECK=True
            ETCD_ENABLE_V2=true
            ETCD_TRUSTED_CA_FILE=pki/ca.pem
            ETCD_CERT_FILE=pki/server.pem
            ETCD_KEY_FILE=pki/server-key.pem
            ETCD_CLIENT_CERT_AUTH=true
            ETCD_PEER_TRUSTED_CA_FILE=pki/ca.pem
            ETCD_PEER_CERT_FILE=pki/server.pem
            ETCD_PEER_KEY_FILE=pki/server-key.pem
            ETCD_PEER_CLIENT_CERT_AUTH=True",
        name: "etcd1",
        ..DEFAULTS
    },
    Guide {
        what: "one dash beside variables",
        environment: "ETCD_AUTO_COMPACTION_MODE=revision
            ETCD_AUTO_COMPACTION_RETENTION=1000
            ETCD_QUOTA_BACKEND_BYTES=4294967296
            ETCD_SNAPSHOT_COUNT=50000",
        arguments: "-advertise-client-urls=http://127.0.0.1:$port -listen-client-urls http://0.0.0.0:$port --data-dir data \
                    -listen-peer-urls http://$ip:2380 -initial-advertise-peer-urls http://$ip:2380 \
                    -initial-cluster default=http://$ip:2380",
        name: "default",
        client_urls: &["http://127.0.0.1:$port"],
        ..DEFAULTS
    },
    Guide {
        what: "a static pod",
        arguments: "--advertise-client-urls=https://$ip:2379 --cert-file=pki/server.pem --client-cert-auth=true \
                    --data-dir=data --experimental-initial-corrupt-check=true \
                    --experimental-watch-progress-notify-interval=5s --initial-advertise-peer-urls=https://$ip:2380 \
                    --initial-cluster=node=https://$ip:2380 --key-file=pki/server-key.pem \
                    --listen-client-urls=https://$ip:4001,https://$ip:2379 --listen-metrics-urls=http://$ip:2381 \
                    --listen-peer-urls=https://$ip:2380 --name=node --peer-cert-file=pki/server.pem \
                    --peer-client-cert-auth=true --peer-key-file=pki/server-key.pem --peer-trusted-ca-file=pki/ca.pem \
                    --snapshot-count=10000 --trusted-ca-file=pki/ca.pem",
        name: "node",
        ..DEFAULTS
    },
    Guide {
        what: "a file that a distribution writes",
        file: "advertise-client-urls: https://$ip:2379
client-transport-security:
  cert-file: pki/server.pem
  client-cert-auth: true
  key-file: pki/server-key.pem
  trusted-ca-file: pki/ca.pem
data-dir: data
election-timeout: 5000
experimental-initial-corrupt-check: true
experimental-watch-progress-notify-interval: 5000000000
heartbeat-interval: 500
initial-advertise-peer-urls: https://$ip:2380
initial-cluster: host-1a2b=https://$ip:2380
initial-cluster-state: new
listen-client-http-urls: https://$ip:2382
listen-client-urls: https://$ip:2379
listen-metrics-urls: http://$ip:2381
listen-peer-urls: https://$ip:2380
log-outputs:
- stderr
logger: zap
name: host-1a2b
peer-transport-security:
  cert-file: pki/server.pem
  client-cert-auth: true
  key-file: pki/server-key.pem
  trusted-ca-file: pki/ca.pem
snapshot-count: 10000
",
        name: "host-1a2b",
        ..DEFAULTS
    },
    // It has two settings for each part of TLS, with names of etcd 2 among them.
    Guide {
        what: "a file that is copied from guide to guide",
        file: "name: 'm1'
data-dir: data
wal-dir: data/wal
snapshot-count: 5000
quota-backend-bytes: 0
listen-peer-urls: 'https://$ip:2380'
listen-client-urls: 'https://$ip:2379, http://$ip:4001'
cors:
initial-advertise-peer-urls: 'https://$ip:2380'
advertise-client-urls: 'https://$ip:2379'
discovery:
discovery-fallback: 'proxy'
initial-cluster: 'm1= https://$ip:2380 ,'
initial-cluster-token: 0017
enable-v2: true
enable-pprof: true
proxy: off
proxy-read-timeout: 0
client-transport-security:
  ca-file: 'pki/ca.pem'
  cert-file: 'pki/server.pem'
  key-file: 'pki/server-key.pem'
  client-cert-auth: true
  trusted-ca-file: 'pki/ca.pem'
  auto-tls: true
peer-transport-security:
  ca-file: 'pki/ca.pem'
  cert-file: 'pki/server.pem'
  key-file: 'pki/server-key.pem'
  peer-client-cert-auth: true
  trusted-ca-file: 'pki/ca.pem'
  auto-tls: true
debug: false
log-package-levels:
log-output: default
force-new-cluster: no
",
        name: "m1",
        ..DEFAULTS
    },
    Guide {
        what: "a package with every line of its sample filled in",
        environment: "ETCD_DATA_DIR=data
            ETCD_NAME=etcd01
            ETCD_LISTEN_PEER_URLS=https://$ip:2380
            ETCD_LISTEN_CLIENT_URLS=https://$ip:2379,http://$ip:4001
            ETCD_INITIAL_ADVERTISE_PEER_URLS=https://$ip:2380
            ETCD_ADVERTISE_CLIENT_URLS=https://$ip:2379
            ETCD_INITIAL_CLUSTER=etcd01=https://$ip:2380
            ETCD_CERT_FILE=pki/server.pem
            ETCD_KEY_FILE=pki/server-key.pem
            ETCD_CLIENT_CERT_AUTH=true
            ETCD_TRUSTED_CA_FILE=pki/ca.pem
            ETCD_AUTO_TLS=true
            ETCD_PEER_CERT_FILE=pki/server.pem
            ETCD_PEER_KEY_FILE=pki/server-key.pem
            ETCD_PEER_CLIENT_CERT_AUTH=true
            ETCD_PEER_TRUSTED_CA_FILE=pki/ca.pem
            ETCD_PEER_AUTO_TLS=true",
        name: "etcd01",
        ..DEFAULTS
    },
    Guide {
        what: "an operator that chooses cipher suites",
        environment: "ETCD_CIPHER_SUITES=TLS_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA,TLS_RSA_WITH_AES_256_GCM_SHA384
            ETCD_DATA_DIR=data
            ETCD_ENABLE_PPROF=true
            ETCD_INITIAL_CLUSTER=m1=https://$ip:2380
            ETCD_INITIAL_CLUSTER_STATE=new
            ETCD_NAME=m1
            ETCD_QUOTA_BACKEND_BYTES=8589934592
            ETCD_SOCKET_REUSE_ADDRESS=true
            ETCD_STATIC_POD_VERSION=2",
        arguments: "--logger=zap --log-level=info --initial-advertise-peer-urls=https://$ip:2380 --cert-file=pki/server.pem \
                    --key-file=pki/server-key.pem --trusted-ca-file=pki/ca.pem --client-cert-auth=true \
                    --peer-cert-file=pki/server.pem --peer-key-file=pki/server-key.pem --peer-trusted-ca-file=pki/ca.pem \
                    --peer-client-cert-auth=true --advertise-client-urls=https://$ip:2379 \
                    --listen-client-urls=https://$ip:2379 --listen-peer-urls=https://$ip:2380 --metrics=extensive \
                    --listen-metrics-urls=https://$ip:9978",
        name: "m1",
        ..DEFAULTS
    },
    Guide {
        what: "a database cluster with a shouted level",
        environment: "ETCD_NAME=node1
            ETCD_LISTEN_PEER_URLS=http://$ip:2380
            ETCD_LISTEN_CLIENT_URLS=HTTP://$ip:2379,http://$ip:4001,http://$ip:2379
            ETCD_INITIAL_ADVERTISE_PEER_URLS=http://$ip:2380
            ETCD_ADVERTISE_CLIENT_URLS=http://$ip:2379
            ETCD_INITIAL_CLUSTER=node1=http://$ip:2380,
            ETCD_INITIAL_CLUSTER_STATE=new
            ETCD_ENABLE_V2=true
            ETCD_DATA_DIR=data
            ETCD_LOG_LEVEL=INFO
            ETCD_DEBUG=False",
        name: "node1",
        client_urls: &["http://$ip:2379"],
        ..DEFAULTS
    },
    Guide {
        what: "a unit of a guide that wants large requests",
        arguments: "--data-dir=data --wal-dir=wal --name=n1 --cert-file=pki/server.pem --key-file=pki/server-key.pem \
                    --trusted-ca-file=pki/ca.pem --peer-cert-file=pki/server.pem --peer-key-file=pki/server-key.pem \
                    --peer-trusted-ca-file=pki/ca.pem --peer-client-cert-auth --client-cert-auth \
                    --listen-peer-urls=https://$ip:2380 --initial-advertise-peer-urls=https://$ip:2380 \
                    --listen-client-urls=https://$ip:2379,http://$ip:4001 --advertise-client-urls=https://$ip:2379 \
                    --initial-cluster-token=etcd-cluster-0 --initial-cluster=n1=https://$ip:2380 \
                    --initial-cluster-state=new --auto-compaction-mode=periodic --auto-compaction-retention=1 \
                    --max-request-bytes=33554432 --quota-backend-bytes=6442450944 --heartbeat-interval=250 \
                    --election-timeout=2000",
        name: "n1",
        ..DEFAULTS
    },
    Guide {
        what: "a chart with signed tokens and variables of its own",
        environment: "ALLOW_NONE_AUTHENTICATION=yes
            ETCD_ADVERTISE_CLIENT_URLS=http://$ip:2379
            ETCD_AUTH_TOKEN=jwt,priv-key=pki/server-key.pem,sign-method=ES256,ttl=10m
            ETCD_AUTO_TLS=false
            ETCD_BIN_DIR=/opt/etcd/bin
            ETCD_CLIENT_CERT_AUTH=false
            ETCD_DATA_DIR=data
            ETCD_INITIAL_CLUSTER_STATE=new
            ETCD_INITIAL_CLUSTER_TOKEN=
            ETCD_LISTEN_CLIENT_URLS=http://$ip:2379
            ETCD_LISTEN_PEER_URLS=http://$ip:2380
            ETCD_INITIAL_ADVERTISE_PEER_URLS=http://$ip:2380
            ETCD_NAME=gateway-etcd-0
            ETCD_ON_K8S=yes
            ETCD_PORT=tcp://10.0.0.1:2379
            ETCD_TRUSTED_CA_FILE=",
        name: "gateway-etcd-0",
        client_urls: &["http://$ip:2379"],
        ..DEFAULTS
    },
    Guide {
        what: "a file without a word on peers",
        file: "name: main-0
data-dir: data/new.etcd
metrics: basic
snapshot-count: 75000
enable-v2: false
quota-backend-bytes: 8589934592
client-transport-security:
    cert-file: pki/server.pem
    key-file: pki/server-key.pem
    client-cert-auth: true
    trusted-ca-file: pki/ca.pem
    auto-tls: false
listen-client-urls: https://$ip:2379
advertise-client-urls: https://0.0.0.0:2379
listen-peer-urls: http://$ip:2380
initial-advertise-peer-urls: http://$ip:2380
initial-cluster: main-0=http://$ip:2380
initial-cluster-token: 'new'
auto-compaction-mode: periodic
auto-compaction-retention: \"30m\"
grpc-keepalive-interval: 60
",
        name: "main-0",
        client_urls: &["https://0.0.0.0:2379"],
        ..DEFAULTS
    },
];
