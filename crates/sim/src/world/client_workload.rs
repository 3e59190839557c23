//! The requests of the register clients, and the responses of the nodes.
//!
//! [`Clients`] chooses the operations and records their history. This component connects it to the cluster:
//!
//! 1. A `Wake` event lets a client choose a request ([`ClientWorkload::next_submission`]).
//! 2. [`ClientWorkload::submit`] turns the request into an input for the node's driver.
//! 3. The node puts its response into its outbox, which is emptied after each turn and each apply task.
//! 4. [`ClientWorkload::on_reply`] checks the response, and schedules the client's next `Wake`.
//!
//! There is no latency or message loss between a client and a node. A node that is down refuses requests. When a node
//! stops, its pending requests get no response.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_node::apply::Reading;
use quorate_node::contract::Machine;
use quorate_node::driver::DriverInput;
use quorate_raft::{Consistency, MemberKind, NodeId, RoleKind};

use super::Wiring;
use super::cluster::Cluster;
use super::environment::Environment;
use super::events::ScheduledEvent;
use super::oracle::Oracle;
use crate::clients::{
    Call, Clients, OperatorRequest, RequestId, RetryPolicy, SessionReply, Submission, Wake,
};
use crate::digest::Digest;
use crate::history::{Key, OperationId};
use crate::invariant::{Invariant, Violation};
use crate::marks::Mark;
use crate::ports::{Caller, Input, Outbox, Reply};
use crate::profile::Options;
use crate::replicated::Replicated;
use crate::server::Life;

/// The clients of the registers, and the requests that are waiting for a response.
pub(super) struct ClientWorkload {
    clients: Clients,
}

/// The result of sending a request to a node.
pub(super) enum Submitted {
    /// The node is down, and the client has been told.
    Refused,
    /// The response is already in the node's outbox. Only [`Wiring::StaleReads`] does this.
    Answered,
    /// The node's driver must receive this input.
    Accepted(Input),
}

impl ClientWorkload {
    pub(super) fn new(env: &Environment, options: &Options) -> Self {
        let retries = if env.wiring() == Wiring::RepeatedWrites {
            RetryPolicy::Repeat
        } else {
            RetryPolicy::NeverRepeat
        };
        let profile = env.profile();
        let clients = Clients::new(
            env.seed(),
            profile.nodes,
            profile.client.clone(),
            options.edits.operations,
            retries,
        );
        Self { clients }
    }

    /// Schedules the first operation of each client.
    pub(super) fn start_clients(&mut self, env: &mut Environment) {
        for wake in self.clients.start() {
            wake_later(env, wake);
        }
    }

    /// Sets the nodes to which clients may send requests.
    pub(super) fn set_endpoints(&mut self, nodes: Vec<NodeId>) {
        self.clients.know(nodes);
    }

    pub(super) fn set_retry_delay(&mut self, delay: Duration) {
        self.clients.retry_after = delay;
    }

    /// Lets the clients finish their current operations, but begin no new ones.
    pub(super) fn finish_up(&mut self) {
        self.clients.finish_up();
    }

    /// Starts the auditor, the client that checks at the end of a run that no write was lost.
    pub(super) fn start_audit(&mut self, env: &mut Environment, members: &BTreeSet<NodeId>) {
        let wake = self.clients.audit(members);
        wake_later(env, wake);
    }

    /// Registers a request for whose response no client waits.
    pub(super) fn internal_request(&mut self, node: NodeId) -> RequestId {
        self.clients.nobody_asks(node)
    }

    /// Registers a request of an operator.
    pub(super) fn operator_request(&mut self, node: NodeId, request: OperatorRequest) -> RequestId {
        self.clients.operator_asks(node, request)
    }

    /// Lets a client begin an operation or retry one. Returns the request that it sends, if any.
    pub(super) fn next_submission(&mut self, env: &mut Environment, client: u64) -> Option<Submission> {
        let submission = self.clients.wake(client)?;

        // The auditor has no timeout: the run cannot end until its reads succeed.
        if let Some(operation) = submission.begins
            && client != self.clients.auditor()
        {
            let timeout = env.profile().client.patience;
            env.schedule(timeout, ScheduledEvent::TimedOut(client, operation));
        }
        Some(submission)
    }

    /// The history, the counts and the pending requests.
    pub(super) fn state(&self) -> &Clients {
        &self.clients
    }

    /// Sends a client's request to its node.
    pub(super) fn submit(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        submission: Submission,
    ) -> Submitted {
        let Submission {
            request, node, call, ..
        } = submission;
        let Some(process) = &mut cluster.server_mut(node).process else {
            if let Some(wake) = self.clients.refused(request) {
                wake_later(env, wake);
            }
            return Submitted::Refused;
        };

        let caller = Caller {
            request,
            outbox: process.outbox.clone(),
        };
        match call {
            Call::Propose(command) => Submitted::Accepted(DriverInput::Propose {
                command: Replicated::encode(command).expect("clients propose no reads"),
                proposer: caller,
            }),
            Call::Read(key) => {
                let reader = Reading {
                    query: key,
                    responder: caller,
                };
                if env.wiring() == Wiring::StaleReads {
                    process.apply.applier.read_local(reader);
                    return Submitted::Answered;
                }
                let consistency = read_consistency(env, request);
                Submitted::Accepted(DriverInput::Read { reader, consistency })
            }
        }
    }

    /// Adds a response to the trace, and counts the coverage marks that it reaches.
    pub(super) fn trace_reply(&self, env: &mut Environment, cluster: &Cluster, node: NodeId, reply: Reply) {
        let digest = Digest::EMPTY.display(&format_args!("{reply:?}"));
        env.record(digest, || format!("{node} sent client response {reply:?}"));

        if let Reply::Responded(request, _) = reply
            && self.clients.repeats(request)
        {
            env.reach(Mark::CommandRepeated);
        }

        let process = cluster.server(node).process.as_ref();
        let is_follower = process.is_some_and(|process| process.role() != RoleKind::Leader);
        let mark = match reply {
            Reply::Responded(..) => is_follower.then_some(Mark::WriteAtFollower),
            Reply::Read(..) => is_follower.then_some(Mark::ReadAtFollower),
            Reply::Session(_, SessionReply::Refused(refusal)) => Mark::of_refusal(refusal),
            Reply::Failed(_, failure) | Reply::Operator(_, Err(failure)) => Mark::of_failure(failure),
            Reply::Session(..) | Reply::Operator(_, Ok(())) => None,
        };
        if let Some(mark) = mark {
            env.reach(mark);
        }
    }

    /// Checks a response, passes it to its client, and schedules that client's next step.
    pub(super) fn on_reply(
        &mut self,
        env: &mut Environment,
        oracle: &Oracle,
        reply: Reply,
    ) -> Result<(), Violation> {
        let guarantees_hold = !oracle.have_guarantees_ended();
        let wake = match reply {
            Reply::Responded(request, response) => {
                if guarantees_hold && let Some(value) = self.clients.wanted(request) {
                    oracle.executions().answered(value, response.id.index)?;
                }
                match self.clients.responded(request, response) {
                    // After committed entries are lost, a later write can have a lower revision.
                    Err(_) if !guarantees_hold => None,
                    outcome => outcome?,
                }
            }
            Reply::Session(request, reply) => match self.clients.told(request, reply) {
                // A session ID is a log index. After committed entries are lost, two clients can get the same one.
                Err(_) if !guarantees_hold => None,
                outcome => outcome?,
            },
            Reply::Read(request, value) => self.clients.read(request, value)?,
            Reply::Failed(request, failure) => self.clients.failed(request, failure)?,
            Reply::Operator(request, result) => {
                let kind = self.clients.operator_answered(request)?;
                let mark = if kind == Some(OperatorRequest::Members) {
                    Mark::ChangeDone
                } else {
                    Mark::TransferDone
                };
                if result.is_ok() {
                    env.reach(mark);
                }
                None
            }
        };

        if let Some(wake) = wake {
            wake_later(env, wake);
        }
        Ok(())
    }

    /// Aborts an operation whose client has waited too long.
    pub(super) fn on_timeout(&mut self, env: &mut Environment, client: u64, operation: OperationId) {
        if let Some(wake) = self.clients.timed_out(client, operation) {
            wake_later(env, wake);
        }
    }

    /// Ends the requests that were pending on a node that has stopped.
    pub(super) fn on_node_down(&mut self, env: &mut Environment, node: NodeId) {
        for wake in self.clients.node_died(node) {
            wake_later(env, wake);
        }
    }
}

fn wake_later(env: &mut Environment, wake: Wake) {
    env.schedule(wake.after, ScheduledEvent::Wake(wake.client));
}

/// Reads a key from the node's own state machine, in addition to the client's linearizable read. The value may be
/// stale, but the key must have had it (H5).
pub(super) fn read_locally(
    env: &Environment,
    cluster: &mut Cluster,
    oracle: &mut Oracle,
    node: NodeId,
    life: Life,
    key: Key,
) -> Result<(), Violation> {
    if cluster.server(node).kind == MemberKind::Witness || !cluster.pause_of(env, node).is_zero() {
        return Ok(());
    }
    let Some(process) = cluster.process(node, life).filter(|process| process.serves()) else {
        return Ok(());
    };

    // A separate outbox keeps this response away from the clients.
    let outbox = Outbox::default();
    let responder = Caller {
        request: RequestId(0),
        outbox: outbox.clone(),
    };
    process.apply.applier.read_local(Reading {
        query: key,
        responder,
    });

    let replies = outbox.take();
    let [Reply::Read(_, found)] = replies[..] else {
        return Err(Invariant::AnsweredOnce.violation(format!(
            "expected exactly one result for a local read on {node}, got {replies:?}"
        )));
    };
    oracle.check_local_read(node, life, key, found)
}

/// If the run has leader leases, half of the reads use them. Those reads must be linearizable too.
fn read_consistency(env: &Environment, request: RequestId) -> Consistency {
    if env.profile().node.leases.is_some() && request.0.is_multiple_of(2) {
        Consistency::Lease
    } else {
        Consistency::Linearizable
    }
}
