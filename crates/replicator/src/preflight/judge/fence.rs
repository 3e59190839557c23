//! Judges whether the proxies can fence every client of etcd.

use super::Judge;
use crate::preflight::facts::{Destination, MemberFacts, ProxyAnswer, ProxyFacts};
use crate::preflight::findings::{Kind, Operation};

impl Judge<'_> {
    pub(super) fn fence(&mut self) {
        for name in &self.request.abandoned {
            self.abandoned(name);
        }
        for member in self.facts.etcd_members() {
            self.member(member);
        }
        for proxy in &self.facts.proxies {
            match &proxy.answer {
                Ok(answer) => self.running_proxy(&proxy.name, answer),
                Err(_) if self.request.abandoned.contains(&proxy.name) => {}
                Err(found) => self.unavailable_proxy(proxy, found),
            }
        }
        for (url, destination) in &self.facts.urls {
            self.client_url(url, destination);
        }
    }

    /// Such clients cannot be detected. The socket table does not distinguish them from a peer on the same machine or
    /// behind NAT, and etcd's metrics do not distinguish the ports.
    pub(super) fn peer_port(&mut self) {
        if let Ok(etcd) = &self.facts.old
            && (etcd.version.starts_with("3.4.") || etcd.version.starts_with("3.5."))
        {
            self.report(
                Kind::PeerPort,
                "etcd 3.4 and 3.5 can also serve clients on the peer port, and such clients would not move to Quorate",
                "make sure that no client uses one of etcd's peer URLs as its endpoint",
            );
        }
    }

    fn abandoned(&mut self, name: &str) {
        let proxy = self.facts.proxies.iter().find(|it| it.name == name);
        let member = self.facts.etcd_members().find(|it| it.name == name);
        let is_unknown = proxy.is_none() && member.is_none() && self.facts.old.is_ok();
        if is_unknown {
            self.report(
                Kind::CannotAbandon,
                format!("{name:?} is neither an etcd member nor a registered proxy"),
                "correct that name in --abandon, or remove it",
            );
        } else if proxy.is_some_and(|it| it.answer.is_ok()) {
            self.report(
                Kind::CannotAbandon,
                format!("the proxy of etcd member {name:?} is running, so it cannot be abandoned"),
                "remove that name from --abandon, or stop both the member and its proxy",
            );
        } else if member.is_some_and(|it| self.is_running(it)) {
            self.report(
                Kind::ProxyMissing,
                format!("etcd member {name:?} is running without a proxy that answers"),
                "start its proxy, or stop the member before you abandon it",
            );
        } else {
            self.report(
                Kind::Abandoned,
                format!("etcd member {name:?} is abandoned, so nothing confirms that its clients are fenced"),
                "make sure that its proxy is down rather than partitioned, and restart it only when it can reach another proxy",
            );
        }
    }

    /// The peers' view counts too, because a firewall may hide the peer port from this machine.
    fn is_running(&self, member: &MemberFacts) -> bool {
        member.is_running
            || self
                .facts
                .metrics()
                .any(|it| it.active_peers.contains(&member.id))
    }

    fn member(&mut self, member: &MemberFacts) {
        let name = &member.name;
        if self.request.abandoned.contains(name) {
            return;
        }
        let Some(proxy) = self.facts.proxies.iter().find(|it| it.name == *name) else {
            let fix = if self.operation == Operation::Rollback {
                "start `quorate migrate proxy` next to it after the rollback".to_owned()
            } else if self.is_running(member) {
                "start `quorate migrate proxy` next to it, and restart the member on a private client port"
                    .to_owned()
            } else {
                format!(
                    "start it with `quorate migrate proxy` next to it, or pass `--abandon {name}` if it stays down"
                )
            };
            return self.report(
                Kind::ProxyMissing,
                format!("etcd member {name:?} has no registered proxy"),
                fix,
            );
        };
        // etcd does not require names to be unique, and a replacement can reuse one. A proxy that does not know its
        // member's ID reports 0, together with the cause.
        let reported_id = proxy.answer.as_ref().map_or(0, |it| it.inspection.member_id);
        let is_for_another = reported_id != 0 && reported_id != member.id;
        if is_for_another {
            self.report(
                Kind::ProxyMissing,
                format!("the proxy at {} does not belong to etcd member {name:?} with ID {:x}", proxy.address, member.id),
                "give each etcd member a unique name and its own proxy, and restart the proxy of a replaced member",
            );
        }
    }

    fn unavailable_proxy(&mut self, proxy: &ProxyFacts, found: &Destination) {
        let ProxyFacts { name, address, .. } = proxy;
        let start =
            format!("start the proxy, or pass `--abandon {name}` if that machine is down and stays down");
        let (reason, fix) = match found {
            Destination::Proxy(other) => (
                format!("the proxy of {other:?} answers instead"),
                "give each proxy an --advertise-address that reaches only that proxy",
            ),
            Destination::OtherServer(reason) => (
                reason.clone(),
                "restart the member with --listen-client-urls set to the proxy's --etcd URL, so that the proxy can take over the port",
            ),
            Destination::UnusableProxy(message) => {
                let context = format!("cannot use the proxy of etcd member {name:?} at {address}");
                return self.relay(Kind::ProxyUnavailable, &context, message);
            }
            Destination::Refused => ("connection refused".to_owned(), start.as_str()),
            Destination::Unknown(reason) => (reason.clone(), start.as_str()),
        };
        self.report(
            Kind::ProxyUnavailable,
            format!("the proxy of etcd member {name:?} does not answer at {address} ({reason})"),
            fix,
        );
    }

    fn running_proxy(&mut self, name: &str, answer: &ProxyAnswer) {
        let inspection = &answer.inspection;
        let context = format!("the proxy of etcd member {name:?} reports");
        for bypass in &inspection.bypasses {
            self.relay(Kind::Bypass, &context, bypass);
        }
        if let Some(problem) = &inspection.storage_problem {
            self.relay(Kind::ProxyUnavailable, &context, problem);
        }
        if let Some(problem) = &inspection.lease_problem {
            self.relay(Kind::LeaseRenewal, &context, problem);
        }
        if let Some(reason) = &inspection.cannot_check {
            self.report(
                Kind::Unchecked,
                format!(
                    "could not check whether clients bypass the proxy of etcd member {name:?} ({reason})"
                ),
                format!(
                    "make sure that the member listens only on {}, and that only the proxy connects there",
                    inspection.etcd_url
                ),
            );
        }
        match &answer.etcd {
            Err(reason) => self.report(
                Kind::MemberUnreachable,
                format!(
                    "etcd member {name:?} does not answer behind its proxy at {} ({reason})",
                    inspection.etcd_url
                ),
                format!("start the member, or stop its proxy and pass `--abandon {name}`"),
            ),
            Ok(etcd) if etcd.metrics.as_ref().is_ok_and(|it| !it.has_leader) => self.report(
                Kind::MemberUnreachable,
                format!("etcd member {name:?} has no leader"),
                "restore its connection to the other etcd members",
            ),
            // The proxy cannot see those clients, because they share the connection of etcd's gRPC gateway.
            Ok(etcd) if !etcd.serves_http => self.report(
                Kind::Bypass,
                format!("etcd member {name:?} does not answer HTTP requests at {}, so its JSON clients may use a port that bypasses the proxy", inspection.etcd_url),
                "restart the member without --listen-client-http-urls, and add those addresses to the proxy's --listen",
            ),
            Ok(_) => {}
        }
    }

    fn client_url(&mut self, url: &str, destination: &Destination) {
        let is_running_proxy = |name: &str| {
            self.facts
                .proxies
                .iter()
                .any(|it| it.name == name && it.answer.is_ok())
        };
        let mut owners = self
            .facts
            .etcd_members()
            .filter(|it| it.client_urls.iter().any(|own| own == url));
        let should_answer = owners.any(|member| is_running_proxy(&member.name));
        let fix = "move etcd to a private port and add this address to the proxy's --listen, or remove it from etcd's --advertise-client-urls";
        match destination {
            Destination::Proxy(name) if is_running_proxy(name) => {}
            Destination::Proxy(name) => self.report(
                Kind::Bypass,
                format!("etcd's client URL {url} leads to a proxy for {name:?} that does not answer at a registered address"),
                "stop that proxy, or restart it with a reachable --advertise-address",
            ),
            Destination::OtherServer(reason) => {
                self.report(Kind::Bypass, format!("etcd's client URL {url} does not lead to a proxy ({reason})"), fix);
            }
            Destination::UnusableProxy(message) => {
                self.relay(Kind::Bypass, &format!("cannot fence etcd's client URL {url}"), message);
            }
            // The missing or abandoned proxy has its own finding.
            Destination::Refused | Destination::Unknown(_) if !should_answer => {}
            Destination::Refused => {
                self.report(Kind::ProxyMissing, format!("nothing listens at etcd's client URL {url}"), fix);
            }
            Destination::Unknown(reason) => self.report(
                Kind::Unchecked,
                format!("could not check whether etcd's client URL {url} leads to a proxy ({reason})"),
                "make sure that the proxy's --listen includes that address",
            ),
        }
    }
}
