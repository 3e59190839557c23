//! Authentication of callers, and the check of the rights that a method needs.
//!
//! - A token takes precedence over the name in a certificate. As in etcd, certificates do not identify
//!   callers of the gateway. With a cluster secret they do, unless the caller is a browser.
//! - The rights for a call are declared with its method. The keyspace checks rights to keys; this module only
//!   checks that such a caller has logged in.
//! - A member that has just started may not know yet that authentication was turned on. Until its state is
//!   current, it asks for a linearizable read before it goes by that, if there is a leader. Membership changes
//!   always wait for that read, because nothing checks their caller again once there is a leader.

use std::sync::Arc;

use http::{Extensions, HeaderMap};
use quorate::NodeId;
use quorate_auth::{Token, Tokens, is_recent_login, own_time, time_ahead};
use quorate_etcd_api::EtcdError;
use quorate_kv::{AuthSwitch, Caller, Credentials, KeyRange, MemberId, UnixSeconds, UserName};
use tonic::{Request, Status};

use super::audit::{AuditedKeys, Record};
use super::rights::OwnRight;
use crate::connection::security::{ClientName, names_are_users};
use crate::dashboard::FromCtl;
use crate::gateway::{GATEWAY_MARK, NotFromBrowser};
use crate::keyspace::machine::Query;
use crate::node::{Node, answer};
use crate::routing::rpc::RequiredRight;
use crate::translate;

/// The identity of a caller for the duration of its call.
#[derive(Clone)]
pub(crate) struct Session {
    caller: Caller,
    evidence: PresentedCredentials,
    record: Option<Arc<Record>>,
}

/// The credentials that a client presents.
#[derive(Clone, Debug)]
pub(crate) enum PresentedCredentials {
    /// None.
    Nothing,
    /// The token from a login.
    Token(Token),
    /// The common name of the client's certificate.
    Name(ClientName),
    /// The connection of the replicator in this process, which acts with the member's own permissions.
    Replicator,
}

impl PresentedCredentials {
    /// True if the client presents any credentials.
    pub(crate) fn is_something(&self) -> bool {
        !matches!(self, PresentedCredentials::Nothing)
    }
}

/// The session of a request. If the request did not have to pass the check, its caller is anonymous.
pub(crate) fn session<T>(request: &Request<T>) -> Session {
    let known = request.extensions().get::<Session>().cloned();
    known.unwrap_or(Session {
        caller: Caller::Anonymous,
        evidence: PresentedCredentials::Nothing,
        record: None,
    })
}

/// The user as whom a caller acts, if there is one.
pub(crate) fn user_of(caller: &Caller) -> Option<&UserName> {
    match caller {
        Caller::User(credentials) => Some(&credentials.user),
        Caller::Anonymous | Caller::Member => None,
    }
}

impl Session {
    /// The session of a call that has passed the check.
    pub(crate) fn new(caller: Caller, evidence: PresentedCredentials, record: Arc<Record>) -> Session {
        Session {
            caller,
            evidence,
            record: Some(record),
        }
    }

    /// The caller as identified when the call began.
    pub(crate) fn caller(&self) -> Caller {
        self.caller.clone()
    }

    /// Records for the audit log the keys that the call is about.
    pub(crate) fn note(&self, keys: &impl AuditedKeys) {
        if let Some(record) = &self.record {
            record.note(keys);
        }
    }

    /// Writes the call to the audit log like one that only root may make.
    pub(crate) fn audit(&self) {
        if let Some(record) = &self.record {
            *record.demand.lock() = RequiredRight::Root;
        }
    }

    /// Logs a request for a watcher.
    pub(crate) fn log_watcher(&self, caller: &Caller, keys: &KeyRange, outcome: Result<(), &Status>) {
        if let Some(record) = &self.record {
            record.log_watcher(caller, keys, outcome);
        }
    }

    /// Identifies the caller again. During a stream, tokens can expire and users can change.
    pub(crate) async fn caller_now(&self, node: &Node) -> Result<Caller, Status> {
        node.identify(&self.evidence).await
    }

    /// Runs `action` on behalf of the caller, and repeats it if users or roles have changed meanwhile.
    ///
    /// # Errors
    /// [`EtcdError::AuthOldRevision`] only for a signed token, whose owner must log in again, and every other
    /// error of `action`.
    pub(crate) async fn act<T, A>(&self, node: &Node, action: impl Fn(Caller) -> A) -> Result<T, Status>
    where
        A: Future<Output = Result<T, Status>>,
    {
        act_as(node, &self.evidence, self.caller(), action).await
    }

    /// Like [`Self::act`], but identifies the caller again first. Meant for later steps of a stream.
    pub(crate) async fn act_now<T, A>(&self, node: &Node, action: impl Fn(Caller) -> A) -> Result<T, Status>
    where
        A: Future<Output = Result<T, Status>>,
    {
        let caller = self.caller_now(node).await?;
        act_as(node, &self.evidence, caller, action).await
    }
}

/// Runs `action` on behalf of the client with these credentials, which this member has identified as
/// `caller`.
///
/// The state of this member may be outdated: it may identify the user at an old revision, or as anonymous
/// because authentication was off. An action refused for that reason had no effect, so it can be repeated
/// with the client's new identity. The loop ends, because each repetition requires a change of users.
async fn act_as<T, A>(
    node: &Node,
    evidence: &PresentedCredentials,
    mut caller: Caller,
    action: impl Fn(Caller) -> A,
) -> Result<T, Status>
where
    A: Future<Output = Result<T, Status>>,
{
    loop {
        let error = match caller {
            Caller::Anonymous => EtcdError::UserEmpty,
            Caller::User(_) | Caller::Member => EtcdError::AuthOldRevision,
        };
        let refusal = match action(caller.clone()).await {
            Err(status) if translate::is_etcd_error(&status, error) => status,
            outcome => return outcome,
        };
        // Boxed, so that the future of every call does not grow by this rare case.
        let now = Box::pin(node.identify(evidence)).await?;
        // Anonymous in spite of its credentials: authentication refused the action, and is off again.
        let is_off_again = now == Caller::Anonymous && evidence.is_something();
        if now == caller && !is_off_again {
            return Err(refusal);
        }
        caller = now;
    }
}

impl Node {
    /// True if a call that needs these rights must pass [`Node::admit`].
    pub(crate) fn guards(&self, demand: RequiredRight, headers: &HeaderMap, extensions: &Extensions) -> bool {
        let is_off = || self.shared().auth_status().switch == AuthSwitch::Off;
        match demand {
            // A client that logs in may still send an expired token, which must not prevent the login.
            RequiredRight::Nothing => false,
            // This member may not have heard yet that authentication was turned on.
            RequiredRight::Login | RequiredRight::Decided | RequiredRight::PerRequest => {
                // Credentials are kept for the whole call, because authentication may be turned on during it.
                !(is_off() && self.is_current()) || self.evidence(headers, extensions).is_something()
            }
            RequiredRight::Root | RequiredRight::CurrentRoot => true,
        }
    }

    /// The credentials in a request. A token takes precedence over a certificate.
    pub(crate) fn evidence(&self, headers: &HeaderMap, extensions: &Extensions) -> PresentedCredentials {
        if self.is_from_replicator(extensions) {
            return PresentedCredentials::Replicator;
        }
        if let Some(token) = Token::of(headers) {
            return PresentedCredentials::Token(token);
        }
        let is_of_gateway = || {
            headers.contains_key(GATEWAY_MARK)
                && extensions.get::<FromCtl>().is_none()
                && extensions.get::<NotFromBrowser>().is_none()
        };
        match extensions.get::<ClientName>() {
            // As in etcd, a name does not count through the gateway, where it was once the server's own
            // (CVE-2018-16886).
            Some(name) if names_are_users(self.config()) && !is_of_gateway() => {
                PresentedCredentials::Name(name.clone())
            }
            _ => PresentedCredentials::Nothing,
        }
    }

    /// Identifies the caller and checks that it may call a method that needs these rights.
    pub(crate) async fn admit(
        &self,
        demand: RequiredRight,
        evidence: &PresentedCredentials,
    ) -> Result<Caller, Status> {
        if self.is_witness() {
            return admit_to_witness(demand);
        }
        if demand == RequiredRight::CurrentRoot && !self.is_current() {
            self.confirm_current().await?;
        }
        let is_invalid = |status: &Status| translate::is_etcd_error(status, EtcdError::InvalidAuthToken);
        let caller = match self.identify(evidence).await {
            // Each request identifies the caller again, and is refused on the stream. Clients then log in again.
            Err(status) if demand == RequiredRight::PerRequest && is_invalid(&status) => Caller::Anonymous,
            identified => identified?,
        };
        let right = match demand {
            RequiredRight::Nothing | RequiredRight::PerRequest => return Ok(caller),
            RequiredRight::Login => OwnRight::Login,
            RequiredRight::Root | RequiredRight::CurrentRoot => OwnRight::Root,
            RequiredRight::Decided => {
                // The keyspace would refuse an anonymous caller too, but only after it has cost an entry of the log.
                let is_on = self.shared().auth_status().switch == AuthSwitch::On;
                return match is_on && caller == Caller::Anonymous {
                    true => Err(EtcdError::UserEmpty.into()),
                    false => Ok(caller),
                };
            }
        };
        act_as(self, evidence, caller, |caller| self.check_right(caller, right)).await
    }

    /// Refuses a caller without the role root, according to the state of this member.
    pub(crate) async fn check_root(&self, caller: &Caller) -> Result<(), Status> {
        self.check_right(caller.clone(), OwnRight::Root).await.map(drop)
    }

    /// Returns the caller if it has the right.
    async fn check_right(&self, caller: Caller, right: OwnRight) -> Result<Caller, Status> {
        let query = Query::May(caller.clone(), right);
        // The state from before the start may have a user as root who has lost that role since.
        let answer = match right {
            OwnRight::Root if self.is_catching_up() => self.read(query).await?,
            OwnRight::Root | OwnRight::Login => self.read_local(query).await?,
        };
        answer!(answer, May).map_err(translate::refused)?;
        Ok(caller)
    }

    /// Identifies the caller by its credentials, without checking its rights.
    pub(crate) async fn identify(&self, evidence: &PresentedCredentials) -> Result<Caller, Status> {
        if let PresentedCredentials::Nothing = evidence {
            return Ok(Caller::Anonymous);
        }
        let is_replicator = matches!(evidence, PresentedCredentials::Replicator);
        if !is_replicator && self.shared().auth_status().switch == AuthSwitch::Off {
            // Entries that are still missing may turn authentication on.
            if self.is_catching_up() {
                self.confirm_current().await?;
            }
            // An issued certificate always identifies its user, whose watchers therefore survive the bootstrap.
            let is_issued =
                matches!(evidence, PresentedCredentials::Name(_)) && self.shared().authentication.is_some();
            if !is_issued && self.shared().auth_status().switch == AuthSwitch::Off {
                return Ok(Caller::Anonymous);
            }
        }
        match evidence {
            PresentedCredentials::Nothing => Ok(Caller::Anonymous),
            PresentedCredentials::Replicator => Ok(Caller::Member),
            PresentedCredentials::Token(token) => self.identify_by_token(token).await,
            PresentedCredentials::Name(name) => {
                let revision = self.shared().auth_status().revision;
                let user = UserName::parse(name.as_str()).map_err(translate::refused)?;
                Ok(Caller::User(Credentials { user, revision }))
            }
        }
    }

    /// The time on the wall clock of a member. `None` if it is no member, or has not been heard since this member
    /// started.
    fn time_at(&self, MemberId(member): MemberId) -> Option<UnixSeconds> {
        if member == self.identity().member_id {
            return Some(own_time());
        }
        let health = self.replica().health();
        health
            .members
            .get(&NodeId(member))?
            .clock_offset_millis
            .map(time_ahead)
    }

    async fn identify_by_token(&self, token: &Token) -> Result<Caller, Status> {
        match &self.tokens {
            Tokens::Simple => self.identify_simple(token).await,
            Tokens::Jwt(jwt) => {
                let credentials = jwt.check(token, |issuer| self.time_at(issuer));
                let mut credentials = credentials.ok_or(EtcdError::InvalidAuthToken)?;
                if credentials.revision > self.shared().auth_status().revision {
                    // Another member issued the token at a revision that this member has not reached yet.
                    self.confirm_current().await?;
                    // As in etcd, another issuer can name a future revision, so that its tokens survive changes to users.
                    credentials.revision = credentials.revision.min(self.shared().auth_status().revision);
                }
                Ok(Caller::User(credentials))
            }
        }
    }

    async fn identify_simple(&self, token: &Token) -> Result<Caller, Status> {
        // A text that cannot be a token must not cost the other members a confirmation.
        if !token.is_well_formed() {
            return Err(EtcdError::InvalidAuthToken.into());
        }
        if let Some(caller) = self.find_simple(token) {
            return Ok(caller);
        }
        // The token may be from a login at another member that has not been applied here yet.
        self.confirm_current().await?;
        let found = self.find_simple(token);
        found.ok_or_else(|| EtcdError::InvalidAuthToken.into())
    }

    /// Finds the user of a token. The revision is read first: if the token is revoked in between, that
    /// revision is outdated and the keyspace refuses it.
    fn find_simple(&self, token: &Token) -> Option<Caller> {
        let shared = self.shared();
        let revision = shared.auth_status().revision;
        let is_recent = |issued| {
            let issuer_time = token.issuer().and_then(|issuer| self.time_at(issuer));
            is_recent_login(issued, issuer_time, self.config().auth.simple_ttl)
        };
        let digest = token.digest();
        let user = shared
            .sessions
            .lock()
            .find_recent(digest, shared.now(), is_recent)?;
        Some(Caller::User(Credentials { user, revision }))
    }
}

/// A witness stores no users and cannot recognize root, so it refuses every call that only root may make.
fn admit_to_witness(demand: RequiredRight) -> Result<Caller, Status> {
    match demand {
        RequiredRight::Nothing
        | RequiredRight::Login
        | RequiredRight::Decided
        | RequiredRight::PerRequest => Ok(Caller::Anonymous),
        RequiredRight::Root | RequiredRight::CurrentRoot => Err(Status::failed_precondition(
            "quorate: cannot check permissions because this member is a witness and stores no users; send \
             the request to another member",
        )),
    }
}
