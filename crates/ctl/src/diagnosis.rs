//! Fetches the members' views of their cluster from the client port, for `quorate status`.
//!
//! The health pages need no login, so they work without a quorum. The `diagnosis` report adds roles, lag and
//! certificates, and replaces them where the caller can log in. Both are requested at the same time.

use crate::ClusterFlags;
use crate::endpoint::{Target, cause, page, reason};
use crate::reports::{self, Call};
use anyhow::{Context, anyhow};
use futures::future::join_all;
use quorate_tls::Connector;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// What was learned through one endpoint.
pub struct Answer {
    /// The endpoint's URL, without credentials.
    pub endpoint: String,
    /// The endpoint's own view, and those that it fetched from other members. Empty if it is unreachable.
    pub views: Vec<Value>,
    /// The reason why there is no view, or only the public one.
    pub error: Option<String>,
}

/// Asks all endpoints, for at most `timeout` after any password has been entered.
///
/// # Errors
///
/// Fails if an endpoint or certificate in the flags is invalid.
pub async fn ask(flags: &ClusterFlags, timeout: Duration) -> anyhow::Result<Vec<Answer>> {
    let targets = flags.targets(|endpoint| endpoint)?;
    let uses_tls = |target: &Target| target.address().starts_with("https://");
    let connector = if targets.iter().any(uses_tls) {
        flags.tls.connector(b"http/1.1")?
    } else {
        None
    };
    // This prompts for a missing password.
    flags.login.credentials();
    let deadline = Instant::now() + timeout;

    let answers = targets.iter().map(async |target| {
        let endpoint = target.address();
        let connector = connector.clone().filter(|_| uses_tls(target));
        let (full, public) = tokio::join!(
            full_views(flags, target, deadline),
            public_view(&endpoint, connector, deadline)
        );
        let (views, error) = match (full, public) {
            (Ok(views), _) => (views, None),
            (Err(error), Ok(view)) => (vec![view], Some(error.to_string())),
            (Err(_), Err(error)) => {
                let explanation = timeout_at(deadline, target.diagnose()).await.ok().flatten();
                (Vec::new(), explanation.or_else(|| Some(error.to_string())))
            }
        };
        Answer {
            endpoint,
            views,
            error,
        }
    });
    Ok(join_all(answers).await)
}

/// Returns the public health status from each endpoint that answers before `deadline`. Needs no quorum.
///
/// # Errors
///
/// Fails if a certificate in the flags is invalid.
#[doc(hidden)]
pub async fn verdicts(flags: &ClusterFlags, deadline: Instant) -> anyhow::Result<Vec<Value>> {
    let connector = flags.tls.connector(b"http/1.1")?;
    let verdicts = flags.endpoints().into_iter().map(async |endpoint| {
        let connector = connector.clone().filter(|_| endpoint.starts_with("https://"));
        let response = before(deadline, page(&endpoint, connector, HEALTH_PAGE))
            .await
            .ok()?;
        let (_, body) = response.split_once("\r\n\r\n")?;
        serde_json::from_str::<Value>(body).ok()?.get("verdict").cloned()
    });
    Ok(join_all(verdicts).await.into_iter().flatten().collect())
}

async fn full_views(flags: &ClusterFlags, target: &Target, deadline: Instant) -> anyhow::Result<Vec<Value>> {
    let service = before(deadline, async {
        let channel = target.connect().await.map_err(|error| anyhow!(cause(&error)))?;
        let token = flags
            .login
            .log_in(channel.clone())
            .await
            .map_err(|status| anyhow!(reason(&status)))?;
        Ok(token.on(channel))
    });
    let service = service.await?;
    let fetch = async |member: &Value| {
        let call = Call::new("diagnosis", json!({"member": member}).to_string().into());
        let report = async { reports::json(call.send(service.clone()).await?).await };
        before(deadline, async {
            report.await.map_err(|status| anyhow!(reason(&status)))
        })
        .await
    };

    let own = fetch(&Value::Null).await?;
    let members = own["members"].as_array().into_iter().flatten();
    let others = members.map(|member| &member["id"]).filter(|id| **id != own["id"]);
    let others = join_all(others.map(fetch)).await;
    Ok(std::iter::once(own).chain(others.into_iter().flatten()).collect())
}

async fn public_view(
    endpoint: &str,
    connector: Option<Arc<Connector>>,
    deadline: Instant,
) -> anyhow::Result<Value> {
    let body = async |path| {
        let response = before(deadline, page(endpoint, connector.clone(), path)).await?;
        anyhow::Ok(response.split_once("\r\n\r\n").unwrap_or_default().1.to_owned())
    };
    let field =
        |body: &str, name: &str| serde_json::from_str::<Value>(body).unwrap_or_default()[name].clone();
    let (health, version, read) = tokio::join!(
        body(HEALTH_PAGE),
        body("/version"),
        body("/readyz/linearizable_read")
    );

    let health = health?;
    // A member that rejects the client certificate answers every request with the reason.
    if let Value::String(refusal) = field(&health, "message") {
        return Err(anyhow!(refusal));
    }
    let mut view = Some(field(&health, "verdict"))
        .filter(Value::is_object)
        .context("the server does not report Quorate's health status")?;
    view["version"] = field(&version.unwrap_or_default(), "quorate");
    view["hasQuorum"] = read.is_ok_and(|body| body.trim() == "ok").into();
    Ok(view)
}

async fn before<T>(deadline: Instant, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    timeout_at(deadline, work).await.context("timed out")?
}

const HEALTH_PAGE: &str = "/health?verbose&serializable=true";
