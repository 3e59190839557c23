//! `quorate kubernetes`: what the Jobs of the Helm chart run. It fills in objects that the chart has made empty.
//!
//! Each command repeats its work until it succeeds, and may be interrupted or run twice at once.

use anyhow::{Context, anyhow, ensure};
use clap::{Args, Subcommand};
use futures::TryFutureExt;
use futures::future::select_ok;
use http_body_util::BodyExt;
use quorate_ctl::endpoint::{Tls, reason, target};
use quorate_ctl::{ClusterFlags, connector};
use quorate_etcd_api::etcdserverpb::{self as pb, auth_client::AuthClient};
use quorate_migration::Side;
use quorate_operations::terminal::output;
use quorate_tls::{Connector, Trust};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::{env, fs, future::poll_fn, sync::Arc, time::Duration};
use tonic::{Status, codegen::Service, transport::Channel};

/// The commands of `quorate kubernetes`.
#[derive(Subcommand)]
pub(crate) enum Action {
    /// Generate a CA and store certificates signed by it in Kubernetes Secrets, unless the Secrets already share a
    /// CA
    #[command(after_help = "Example:\n  quorate kubernetes certificates server-tls=a,localhost client-tls=")]
    Certificates {
        /// Name of each Secret, with the comma-separated host names for its certificate
        #[arg(value_name = "SECRET=HOSTS", required = true)]
        secrets: Vec<String>,
    },
    /// Wait for the cluster to become available, then optionally mark it as bootstrapped and enable authentication
    #[command(after_help = "Example:\n  quorate kubernetes setup --config-map quorate-begun")]
    Setup(Box<Setup>),
}

#[derive(Args)]
pub(crate) struct Setup {
    #[command(flatten)]
    cluster: ClusterFlags,
    /// ConfigMap in which to set `state: existing` after the cluster has bootstrapped
    #[arg(long, value_name = "NAME")]
    config_map: Option<String>,
    /// File containing the root password. If authentication is disabled, the command sets this password and enables
    /// authentication
    #[arg(long, value_name = "FILE")]
    root_password_file: Option<PathBuf>,
}

/// Runs a command until it succeeds, and prints each new reason why it has not.
pub(crate) async fn run(action: Action) -> anyhow::Result<()> {
    let mut said = String::new();
    loop {
        let outcome = match &action {
            Action::Certificates { secrets } => tokio::time::timeout(TIMEOUT, fill(secrets)).await,
            Action::Setup(setup) => tokio::time::timeout(TIMEOUT, set_up(setup)).await,
        };
        let error =
            match outcome.context("timed out waiting for the Quorate cluster or the Kubernetes API server") {
                Ok(Ok(())) => return output::print("done\n"),
                Ok(Err(error)) | Err(error) => crate::describe(&error),
            };
        if error != said {
            output::print_to_stderr(&format!("retrying: {error}"));
            said = error;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn set_up(setup: &Setup) -> anyhow::Result<()> {
    let targets = setup.cluster.targets(|endpoint| endpoint)?;
    ensure!(!targets.is_empty(), "no endpoints specified; set --endpoints");
    let attempts = targets
        .iter()
        .map(|it| it.connect_served(TIMEOUT).map_ok(move |channel| (it, channel)));
    let ((member, channel), _) = select_ok(attempts)
        .await
        .context("no member is ready to serve client requests (check the member logs)")?;
    // During a migration, the endpoints may lead to etcd.
    let cluster = connector::cluster(Side::Old, &setup.cluster)?;
    cluster.permit_auth_status(&member.address()).await?;
    let mut auth = AuthClient::new(channel);
    let refused = |status| anyhow!(reason(&status));
    // This call needs a majority, and no login.
    let status = auth.auth_status(pb::AuthStatusRequest {}).await;
    let is_on = status.map_err(refused)?.get_ref().enabled;
    if let Some(name) = &setup.config_map {
        let patch = json!({"data": {"state": "existing"}});
        call("PATCH", "configmaps", name, patch.to_string()).await?;
    }
    if let (Some(file), false) = (&setup.root_password_file, is_on) {
        let text = fs::read_to_string(file).unwrap_or_default();
        let password = text.trim_end_matches(['\r', '\n']);
        ensure!(!password.is_empty(), NO_PASSWORD);
        enable(auth, password).await.map_err(refused)?;
    }
    Ok(())
}

async fn enable(mut auth: AuthClient<Channel>, password: &str) -> Result<(), Status> {
    let add = pb::AuthUserAddRequest {
        name: "root".into(),
        password: password.into(),
        ..Default::default()
    };
    if auth.user_add(add).await.is_err() {
        // The user exists. Any other cause fails this call too.
        let change = pb::AuthUserChangePasswordRequest {
            name: "root".into(),
            password: password.into(),
            ..Default::default()
        };
        auth.user_change_password(change).await?;
    }

    let grant = pb::AuthUserGrantRoleRequest {
        user: "root".into(),
        role: "root".into(),
    };
    auth.user_grant_role(grant).await?;
    auth.auth_enable(pb::AuthEnableRequest {}).await.map(drop)
}

/// The key of an authority is not kept, so all Secrets are filled again if one is empty or has another authority.
async fn fill(secrets: &[String]) -> anyhow::Result<()> {
    let mut found = Vec::new();
    for secret in secrets {
        let (name, hosts) = secret.split_once('=').unwrap_or((secret, ""));
        found.push((name, hosts, call("GET", "secrets", name, String::new()).await?));
    }
    let first = found[0].2["data"]["ca.crt"].clone();
    if first.is_string() && found.iter().all(|(.., old)| old["data"]["ca.crt"] == first) {
        return Ok(());
    }
    let authority = quorate_tls::Issuer::new(&format!("{}-ca", found[0].0))?;
    for (name, hosts, old) in found {
        let hosts: Vec<_> = hosts.split_terminator(',').map(str::to_owned).collect();
        let (certificate, key) = authority.issue(name.trim_end_matches("-tls"), &hosts)?;
        // With the version, Kubernetes refuses the patch if another Job has been faster.
        let patch = json!({
            "metadata": {"resourceVersion": old["metadata"]["resourceVersion"]},
            "stringData": {"ca.crt": authority.certificate(), "tls.crt": certificate, "tls.key": key},
        });
        call("PATCH", "secrets", name, patch.to_string()).await?;
    }
    Ok(())
}

/// Calls Kubernetes' API about one object in the namespace of this pod.
async fn call(method: &str, kind: &str, name: &str, body: String) -> anyhow::Result<Value> {
    let account = Path::new("/var/run/secrets/kubernetes.io/serviceaccount");
    let read = |file| {
        fs::read_to_string(account.join(file)).context("cannot read the pod's service account credentials")
    };
    let namespace = read("namespace")?;
    let token = read("token")?;
    let host = env::var(HOST).context(HOST)?;
    let port = env::var(PORT).context(PORT)?;
    let address = if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    };
    let connector = Connector::open(None, &Trust::CertifiedBy(account.join("ca.crt")), &[b"h2"])?;
    let tls = Tls {
        connector: Some(Arc::new(connector)),
        is_default: true,
        name: None,
    };
    let api = target(&address, &tls, |it| it.connect_timeout(TIMEOUT / 2))?;
    let unreached = || {
        format!(
            "cannot connect to the Kubernetes API server at {address} (check network policies and the Helm \
         value setup.env)"
        )
    };
    let mut channel = api.connect().await.with_context(unreached)?;
    let request = hyper::Request::builder()
        .method(method)
        .uri(format!("/api/v1/namespaces/{namespace}/{kind}/{name}"))
        .header("authorization", format!("Bearer {token}"))
        .header("content-type", "application/merge-patch+json");
    poll_fn(|context| channel.poll_ready(context)).await?;
    let response = channel.call(request.body(tonic::body::Body::new(body))?).await?;
    let status = response.status();
    // The text of a refusal can quote the patch, which has a key.
    let refusal = format!(
        "the Kubernetes API server returned {status} for {name:?}; if the error persists, reapply the Helm \
         chart"
    );
    ensure!(status.is_success(), refusal);
    let answer = response.into_body().collect().await?;
    Ok(serde_json::from_slice(&answer.to_bytes())?)
}

const HOST: &str = "KUBERNETES_SERVICE_HOST";
const PORT: &str = "KUBERNETES_SERVICE_PORT";
const NO_PASSWORD: &str =
    "the root password is missing or empty; check the Helm values auth.secret and auth.key";
const TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(250);
