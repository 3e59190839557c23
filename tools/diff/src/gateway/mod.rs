//! Compares the JSON gateways of both servers, and through them locks and elections. The same bodies are sent to
//! the same paths, and the HTTP status and the JSON in the answers are compared.
//!
//! - Bodies contain symbols ([`symbols`]) for revisions, picked leases, held locks and led elections.
//! - A body may be wrong: cut short, of a wrong type, or with unknown fields. The status of the refusal is
//!   compared, the wording of the parser is not.
//! - If only one server carries out a request, as is known of it, the sequence ends early, since their data differ
//!   from then on. More sequences are drawn until there were as many requests as are asked for.
//! - Endless streams (watch, observe, snapshot) are left out.

mod answer;
mod client;
mod draw;
mod known;
mod logins;
mod methods;
pub(crate) mod run;
mod sessions;
mod symbols;

use std::net::SocketAddr;

use anyhow::{Context, Result};

use self::answer::Answer;
use self::known::{KNOWN, WithheldRequest};
use self::symbols::Symbols;
use crate::known::Known;
use crate::pair::{Divergence, Report};
use crate::rng::Rng;

/// A request by HTTP.
#[derive(Clone, Debug)]
struct Request {
    method: &'static str,
    path: String,
    /// True if some letters of the path are sent as `%65` and the like.
    is_escaped: bool,
    /// The token that is sent with the request, or a symbol for it.
    token: Option<&'static str>,
    /// The body, which may contain symbols.
    body: String,
}

impl Request {
    /// A POST request with this token.
    fn post(path: &str, token: Option<&'static str>, body: String) -> Request {
        Request {
            method: "POST",
            path: format!("/v3/{path}"),
            is_escaped: false,
            token,
            body,
        }
    }

    /// The path as it is sent.
    fn sent_path(&self) -> String {
        match self.is_escaped {
            true => self.path.replace('e', "%65").replacen("v3/", "%763%2F", 1),
            false => self.path.clone(),
        }
    }

    /// The path without a query.
    fn plain_path(&self) -> &str {
        self.path.split('?').next().unwrap_or_default()
    }

    /// True if the request may change the data of a server.
    fn writes(&self) -> bool {
        let reads = [
            "range",
            "hash",
            "hashkv",
            "status",
            "list",
            "get",
            "leases",
            "timetolive",
            "leader",
        ];
        let last = self.plain_path().trim_end_matches('/').rsplit('/').next();
        self.method == "POST" && !last.is_some_and(|last| reads.contains(&last))
    }

    /// True if the request proposes a change of the members, whatever its outcome.
    fn changes_members(&self) -> bool {
        let changes = ["/member/remove", "/member/update", "/member/promote"];
        changes.iter().any(|it| self.path.contains(it))
    }
}

/// The requests of the sequence `number` under `seed`.
fn sequence(seed: u64, number: u64, length: usize) -> Vec<Request> {
    let mut rng = Rng::new(seed, number);
    let mut requests = Vec::new();
    while requests.len() < length {
        match rng.below(120) {
            0..10 => requests.extend(sessions::draw(&mut rng)),
            10 => requests.extend(logins::draw(&mut rng)),
            _ => {
                let request = draw::request(&mut rng);
                let mut before = requests.iter().rev().take(MEMBERS_APART);
                if !request.changes_members() || !before.any(Request::changes_members) {
                    requests.push(request);
                }
            }
        }
    }
    requests
}

/// The least number of requests between two changes of members: etcd may leave a change unanswered that follows
/// another at once.
const MEMBERS_APART: usize = 8;

/// Two servers that have received the same requests.
struct Pair {
    etcd: Side,
    quorate: Side,
}

struct Side {
    server: SocketAddr,
    symbols: Symbols,
}

impl Pair {
    /// Connects to two servers that hold nothing and are ready.
    async fn connect(etcd: SocketAddr, quorate: SocketAddr) -> Result<Pair> {
        Ok(Pair {
            etcd: Side::connect(etcd).await.context("etcd")?,
            quorate: Side::connect(quorate).await.context("quorate")?,
        })
    }

    /// Sends requests until two answers differ.
    async fn run(&mut self, requests: &[Request], version: &str) -> Result<Report> {
        let mut report = Report::default();
        for (index, request) in requests.iter().enumerate() {
            let (etcd, quorate) = if WithheldRequest::may_be(request) {
                let quorate = self.quorate.ask(request).await.context("quorate")?;
                if let Some(name) = WithheldRequest::of(request, &quorate, version) {
                    report.known.push(name);
                    continue;
                }
                (self.etcd.ask(request).await.context("etcd")?, quorate)
            } else {
                let (etcd, quorate) = tokio::join!(self.etcd.ask(request), self.quorate.ask(request));
                (etcd.context("etcd")?, quorate.context("quorate")?)
            };
            if etcd == quorate && quorate.has_response() {
                report.equal += 1;
                continue;
            }
            let covers = |known: &&Known<_, _>| known.covers(request, &etcd, &quorate, version);
            let known = KNOWN.iter().find(covers).filter(|_| quorate.has_response());
            let Some(known) = known else {
                let (etcd, quorate) = (etcd.text(), quorate.text());
                report.divergence = Some(Divergence { index, etcd, quorate });
                break;
            };
            report.known.push(known.name);
            if etcd.is_success() != quorate.is_success() && request.writes() {
                // Only one server has carried out the request, so their data differ from here on.
                break;
            }
        }
        Ok(report)
    }
}

impl Side {
    async fn connect(server: SocketAddr) -> Result<Side> {
        let request = Request::post("cluster/member/list", None, "{}".to_owned());
        let list = client::send(server, &request, None, &request.body).await?;
        let symbols = Symbols::of(&list).context("no member list came")?;
        Ok(Side { server, symbols })
    }

    async fn ask(&mut self, request: &Request) -> Result<Answer> {
        let token = request.token.and_then(|token| self.symbols.token(token));
        let body = self.symbols.fill(&request.body);
        let mut answer = client::send(self.server, request, token, &body).await?;
        self.symbols.learn(request.plain_path(), &body, &answer);
        answer.normalize(request.plain_path(), &self.symbols);
        Ok(answer)
    }
}

/// A request on one line.
fn brief(request: &Request) -> String {
    let Request { method, body, .. } = request;
    let token = request.token.map_or(String::new(), |token| format!(" ({token})"));
    format!("{method}{token} {} {body}", request.sent_path())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sequence_is_the_same_each_time_it_is_drawn() {
        let text = |seed, number| format!("{:?}", sequence(seed, number, 200));
        assert_eq!(text(1, 1), text(1, 1));
        assert_ne!(text(1, 1), text(1, 2));
    }

    #[test]
    fn every_method_is_asked() {
        let requests = sequence(1, 1, 10_000);
        let paths = methods::METHODS.iter().map(|(path, _)| *path);
        for path in paths.chain(sessions::PATHS.iter().copied()) {
            assert!(requests.iter().any(|request| request.path == path), "{path}");
        }
    }
}
