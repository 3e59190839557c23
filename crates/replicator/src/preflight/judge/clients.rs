//! Judges whether etcd's clients will work with Quorate without being reconfigured.

use std::net::IpAddr;

use quorate_tls::ServerProfile;

use super::Judge;
use crate::data::nesting::AMPLE_LIMIT;
use crate::preflight::cluster_name;
use crate::preflight::facts::{EndpointFacts, EtcdFacts, Observed, ProxyAnswer, Transport};
use crate::preflight::findings::{Kind, Operation};

impl Judge<'_> {
    pub(super) fn clients(&mut self) {
        let is_any_examined = self
            .facts
            .proxies
            .iter()
            .flat_map(|it| &it.answer)
            .any(|it| it.etcd.is_ok());
        if !is_any_examined {
            self.report(
                Kind::Unchecked,
                "could not compare the TLS settings or check for v2 clients, because no etcd member answers behind a proxy",
                "repeat the check once the proxies are running",
            );
        }
        for proxy in &self.facts.proxies {
            let Ok(answer) = &proxy.answer else {
                continue;
            };
            for endpoint in &answer.endpoints {
                self.endpoint(&proxy.name, answer, endpoint);
            }
            if let Ok(etcd) = &answer.etcd {
                self.v2_api(&proxy.name, etcd);
                for endpoint in &answer.endpoints {
                    self.transport(&proxy.name, etcd, endpoint);
                }
            }
        }
    }

    pub(super) fn authentication(&mut self) {
        let fix = "restart any client that does not log in again after an \"invalid auth token\" error";
        match &self.facts.is_auth_enabled {
            Ok(false) => return,
            Ok(true) => self.report(
                Kind::Tokens,
                format!("authentication tokens become invalid when the clients move to {}", cluster_name(self.request.to)),
                fix,
            ),
            Err(reason) => self.report(
                Kind::Unchecked,
                format!("could not check whether clients use authentication tokens, which become invalid ({reason})"),
                fix,
            ),
        }
        if self
            .facts
            .old
            .as_ref()
            .is_ok_and(|it| it.version.starts_with("3.4."))
        {
            self.report(
                Kind::Passwords,
                "etcd 3.4 cannot import password hashes, so passwords that are set in Quorate are not replicated to it",
                if self.operation == Operation::Rollback {
                    "set those passwords again after the rollback"
                } else {
                    "do not add users or change passwords until the migration is finished, or set them again after a rollback"
                },
            );
        }
    }

    pub(super) fn request_limits(&mut self) {
        if let (Ok(old), Ok(new)) = (&self.facts.old, &self.facts.new)
            && let (Some(old), Some(new)) = (&old.limits, &new.limits)
        {
            self.request_limit(
                "--max-request-bytes",
                &old.request_bytes,
                &new.request_bytes,
                HIGHEST_REQUEST_LIMIT,
                u64::MAX,
            );
            self.request_limit("--max-txn-ops", &old.txn_ops, &new.txn_ops, u64::MAX, AMPLE_LIMIT);
        }
    }

    /// `highest` is the highest value that Quorate supports. From `ample` on, etcd can store whatever Quorate accepts.
    fn request_limit(
        &mut self,
        flag: &str,
        old: &Observed<u64>,
        new: &Observed<u64>,
        highest: u64,
        ample: u64,
    ) {
        let (old, new) = match (old, new) {
            (Ok(old), Ok(new)) => (*old, *new),
            (Err(reason), _) | (_, Err(reason)) => {
                return self.report(
                    Kind::Unchecked,
                    format!("could not compare {flag} of etcd and Quorate ({reason})"),
                    "make sure that both clusters use the same value",
                );
            }
        };
        let difference = format!("{flag} is {old} in etcd and {new} in Quorate");
        let goal = old.min(highest);
        if new < goal {
            self.report(
                Kind::RequestLimit,
                format!("{difference}, so Quorate would reject requests that etcd accepts"),
                format!("restart every Quorate member with {flag}={goal}"),
            );
        } else if new < old {
            self.report(
                Kind::RequestLimitRisk,
                format!("{difference}, which supports no higher value"),
                "make sure that no client sends larger requests",
            );
        } else if new > old && old < ample {
            self.report(
                Kind::RequestLimit,
                format!("{difference}, so a write that only Quorate accepts would block a rollback"),
                format!("restart every Quorate member with {flag}={old}, and raise it after the migration"),
            );
        }
    }

    fn v2_api(&mut self, name: &str, etcd: &EtcdFacts) {
        match (&etcd.is_v2_enabled, &etcd.metrics) {
            (_, Ok(metrics)) if metrics.has_v2_requests => self.report(
                Kind::V2InUse,
                format!("etcd member {name:?} has served v2 API requests since it started, and Quorate has no v2 API"),
                "move those clients and their data to the v3 API, and then restart the member with --enable-v2=false",
            ),
            (Ok(false), Ok(_)) => {}
            // Moving etcd to its private port has reset the counter, so it misses infrequent clients.
            (Ok(true), Ok(_)) => self.report(
                Kind::V2Enabled,
                format!("etcd member {name:?} has the v2 API enabled, but has served no v2 key request since it started"),
                "make sure that no periodic job needs the v2 API or its data, which are not migrated",
            ),
            (Err(reason), _) | (_, Err(reason)) => self.report(
                Kind::Unchecked,
                format!("could not check whether clients use the v2 API of etcd member {name:?} ({reason})"),
                "make sure that no client needs the v2 API, which Quorate does not provide",
            ),
        }
    }

    fn endpoint(&mut self, name: &str, answer: &ProxyAnswer, endpoint: &EndpointFacts) {
        let url = &endpoint.url;
        let has_alternative = answer
            .endpoints
            .iter()
            .flat_map(|it| &it.identity)
            .any(|it| it.is_paired);
        match (&endpoint.identity, &endpoint.transport) {
            (Ok(identity), _) if identity.is_paired => {}
            (Ok(_), _) => self.report(
                Kind::Endpoint,
                format!("the proxy of etcd member {name:?} would forward clients to {url}, which belongs to another cluster"),
                "restart the proxy with --endpoints set to members of this Quorate cluster",
            ),
            (Err(_), Err(reason)) => self.report(
                if has_alternative { Kind::EndpointUnreachable } else { Kind::Endpoint },
                format!("the proxy of etcd member {name:?} cannot reach Quorate at {url} ({reason})"),
                "start that Quorate member, or correct the proxy's --endpoints",
            ),
            (Err(reason), Ok(Transport::Tls(new))) if reason.contains("not valid for name") => {
                self.name_mismatch(name, answer, url, new);
            }
            (Err(reason), Ok(_)) => self.report(
                Kind::Endpoint,
                format!("a client of etcd member {name:?} cannot use Quorate at {url} ({reason})"),
                "check that this Quorate member is healthy, that its --cert-file is signed by etcd's CA, and that its \
                 --trusted-ca-file and --client-cert-auth match etcd's",
            ),
        }
    }

    /// Reports a trial connection that failed because of the certificate's names, unless another error lists them.
    fn name_mismatch(&mut self, name: &str, answer: &ProxyAnswer, url: &str, new: &ServerProfile) {
        let are_names_listed = answer.etcd.as_ref().is_ok_and(
            |etcd| matches!(&etcd.transport, Ok(Transport::Tls(old)) if !missing_names(old, new).is_empty()),
        );
        // In a failover, that list is only a warning.
        if !are_names_listed || self.operation == Operation::Failover {
            self.report(
                Kind::Endpoint,
                format!("the certificate of Quorate at {url} is not valid for the client URL of etcd member {name:?}"),
                "add the host of that client URL to Quorate's certificate",
            );
        }
    }

    fn transport(&mut self, name: &str, etcd: &EtcdFacts, endpoint: &EndpointFacts) {
        let url = &endpoint.url;
        match (&etcd.transport, &endpoint.transport) {
            (Ok(Transport::Plaintext), Ok(Transport::Plaintext)) => {}
            (Ok(Transport::Tls(old)), Ok(Transport::Tls(new))) => {
                self.server_certificate(name, url, old, new);
                self.validity(url, new);
                self.client_certificates(url, old, new);
            }
            (Ok(Transport::Tls(_)), Ok(Transport::Plaintext)) => self.report(
                Kind::Tls,
                format!("etcd's clients use TLS, but Quorate at {url} does not"),
                "give Quorate an https:// client URL with --cert-file and --key-file, and use it in the proxy's --endpoints",
            ),
            (Ok(Transport::Plaintext), Ok(Transport::Tls(_))) => self.report(
                Kind::Tls,
                format!("etcd's clients do not use TLS, but Quorate at {url} requires it"),
                "add an http:// URL to Quorate's --listen-client-urls, and use it in the proxy's --endpoints",
            ),
            // The unreachable endpoint has its own finding.
            (_, Err(_)) if endpoint.identity.is_err() => {}
            (Err(reason), _) | (_, Err(reason)) => self.report(
                Kind::Tls,
                format!("could not compare the TLS settings of etcd member {name:?} and Quorate at {url} ({reason})"),
                "check the logs of both members, and repeat the check",
            ),
        }
    }

    fn server_certificate(&mut self, name: &str, url: &str, old: &ServerProfile, new: &ServerProfile) {
        let missing = missing_names(old, new);
        if !missing.is_empty() {
            self.report(
                Kind::Tls,
                format!("the certificate of Quorate at {url} lacks names that clients of etcd member {name:?} may use: {}", missing.join(", ")),
                "add those names to Quorate's certificate, or list only Quorate members that use this etcd member's \
                 certificate in the proxy's --endpoints",
            );
        }
        // The trial connection verifies the signature, but with a CA bundle that may be larger than a client's.
        if old.issuer != new.issuer {
            self.report(
                Kind::TlsRisk,
                format!(
                    "the certificate of Quorate at {url} is issued by {:?}, but etcd's by {:?}",
                    new.issuer, old.issuer
                ),
                "make sure that every client trusts both CAs, or issue Quorate's certificate from etcd's CA",
            );
        }
    }

    fn validity(&mut self, url: &str, new: &ServerProfile) {
        let fix = "renew the certificate in that member's --cert-file";
        if !new.validity.contains(&self.facts.now) {
            self.report(
                Kind::Tls,
                format!("the certificate of Quorate at {url} has expired or is not yet valid"),
                fix,
            );
        } else if !new.validity.contains(&(self.facts.now + SECONDS_PER_WEEK)) {
            self.report(
                Kind::TlsRisk,
                format!("the certificate of Quorate at {url} expires within a week"),
                fix,
            );
        }
    }

    fn client_certificates(&mut self, url: &str, old: &ServerProfile, new: &ServerProfile) {
        let difference = match (&old.client_authorities, &new.client_authorities) {
            (None, None) => return,
            (None, Some(_)) => "requires client certificates, but etcd does not".to_owned(),
            (Some(_), None) => "accepts clients without a certificate, but etcd does not".to_owned(),
            (Some(old), Some(new)) => {
                let missing: Vec<&String> = old.iter().filter(|it| !new.contains(it)).collect();
                if missing.is_empty() {
                    return;
                }
                format!("rejects client certificates from CAs that etcd trusts: {missing:?}")
            }
        };
        self.report(
            Kind::Tls,
            format!("Quorate at {url} {difference}"),
            "give Quorate the same --trusted-ca-file and --client-cert-auth settings as etcd",
        );
    }
}

fn missing_names(old: &ServerProfile, new: &ServerProfile) -> Vec<String> {
    let mut missing = old.names.clone();
    missing.retain(|name| !new.names.iter().any(|pattern| covers(pattern, name)));
    missing
}

/// Returns true if a certificate for `pattern` is valid for `name`. A wildcard matches exactly one DNS label.
fn covers(pattern: &str, name: &str) -> bool {
    match (pattern.strip_prefix("*."), name.split_once('.')) {
        (Some(domain), Some((_, parent))) => domain == parent && name.parse::<IpAddr>().is_err(),
        (None, _) | (_, None) => pattern == name,
    }
}

const SECONDS_PER_WEEK: i64 = 7 * 24 * 60 * 60;
/// Quorate caps `--max-request-bytes` at this value.
const HIGHEST_REQUEST_LIMIT: u64 = 10 << 20;
