//! What each member reports about its cluster secret and its clients. This module performs no I/O.

use quorate_ctl::diagnosis::Answer;
use quorate_tls::SecretStage;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeSet;

/// The state of all members, including witnesses and standbys.
#[derive(Default)]
pub(crate) struct Survey {
    /// Every member that any report lists. Empty if no member responded.
    pub(crate) members: Vec<Member>,
    /// The reasons why endpoints did not respond.
    pub(crate) errors: Vec<String>,
}

pub(crate) struct Member {
    pub(crate) name: String,
    /// `None` if the member is unreachable.
    pub(crate) report: Option<Report>,
}

#[derive(Default)]
pub(crate) struct Report {
    /// `None` if the member runs without a cluster file.
    pub(crate) stage: Option<SecretStage>,
    /// The reason why the member ignores its cluster file.
    pub(crate) problem: Option<String>,
    pub(crate) clients: Vec<Client>,
    pub(crate) lists_all_clients: bool,
}

/// A client certificate that is in use.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Client {
    pub(crate) user: String,
    pub(crate) serial: String,
    pub(crate) generation: Option<u32>,
    pub(crate) address: String,
    pub(crate) connections: usize,
    /// The seconds since the latest connection was opened. Unlike timestamps, ages are comparable between members.
    pub(crate) handshake_age: f64,
}

/// The evidence that a copy of the cluster file is not the one that the cluster uses.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WrongCopy {
    #[error("the file belongs to another cluster than member {0:?}; use that member's cluster file")]
    Foreign(String),
    #[error("the file is outdated, because member {0:?} has a newer secret; use that member's cluster file")]
    Outdated(String),
    #[error(
        "the file has diverged from that of member {0:?}, because the two copies were rotated separately; use \
         that member's cluster file"
    )]
    Diverged(String),
}

impl Survey {
    pub(super) fn from_answers(answers: &[Answer]) -> Self {
        let mut errors = Vec::new();
        let mut views = Vec::new();
        for answer in answers {
            // An answer with an error has at most the public view, which says nothing about the secret.
            match &answer.error {
                Some(error) => errors.push(format!("{}: {error}", answer.endpoint)),
                None => views.extend(&answer.views),
            }
        }

        // The health verdict has the names, but lists no members just after a start. The Raft configuration always does.
        let listed = || {
            views
                .iter()
                .filter_map(|view| view["members"].as_array())
                .flatten()
        };
        let configured = views
            .iter()
            .filter_map(|view| view["replication"].as_object())
            .flatten();
        let mut ids: BTreeSet<&str> = configured.map(|(id, _)| id.as_str()).collect();
        ids.extend(listed().filter_map(|member| member["id"].as_str()));

        let members = ids.into_iter().map(|id| {
            let name = listed()
                .find(|member| member["id"] == id)
                .and_then(|member| member["name"].as_str());
            let view = views.iter().find(|view| view["id"] == id);
            Member {
                name: name.unwrap_or(id).to_owned(),
                report: view.map(|view| Report::parse(&view["security"])),
            }
        });
        let mut members = Vec::from_iter(members);
        members.sort_by(|left, right| left.name.cmp(&right.name));
        Self { members, errors }
    }

    /// Returns the name and report of each reachable member.
    pub(crate) fn reports(&self) -> impl Iterator<Item = (&str, &Report)> {
        self.members
            .iter()
            .filter_map(|member| Some((member.name.as_str(), member.report.as_ref()?)))
    }

    /// Fails if a member has a secret that a cluster file at stage `file` cannot have been derived from.
    pub(crate) fn check_copy(&self, file: SecretStage) -> Result<(), WrongCopy> {
        // Each generation is first rotating, and then stable.
        let progress = |stage: SecretStage| (stage.generation, !stage.rotating);
        for (name, report) in self.reports() {
            let Some(stage) = report.stage else { continue };
            if stage.id != file.id {
                return Err(WrongCopy::Foreign(name.to_owned()));
            }
            if stage.generation == file.generation && stage.fingerprint != file.fingerprint {
                return Err(WrongCopy::Diverged(name.to_owned()));
            }
            if progress(stage) > progress(file) {
                return Err(WrongCopy::Outdated(name.to_owned()));
            }
        }
        Ok(())
    }
}

impl Report {
    fn parse(security: &Value) -> Self {
        let clients = Vec::<Client>::deserialize(&security["clients"]);
        Self {
            stage: security["secret"].as_str().and_then(|text| text.parse().ok()),
            problem: security["secretProblem"].as_str().map(str::to_owned),
            lists_all_clients: clients.is_ok() && security["isTruncated"] == false,
            clients: clients.unwrap_or_default(),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use serde_json::json;

    pub(crate) fn stable(generation: u32) -> SecretStage {
        SecretStage {
            id: "0123456789abcdef".parse().unwrap(),
            generation,
            fingerprint: generation,
            rotating: false,
        }
    }

    pub(crate) fn rotating(generation: u32) -> SecretStage {
        SecretStage {
            rotating: true,
            ..stable(generation)
        }
    }

    /// Members "a", "b", ... at these stages. `None` is an unreachable member.
    pub(crate) fn survey(stages: &[Option<SecretStage>]) -> Survey {
        let members = stages.iter().zip('a'..).map(|(stage, name)| Member {
            name: name.to_string(),
            report: stage.map(|stage| Report {
                stage: Some(stage),
                lists_all_clients: true,
                ..Report::default()
            }),
        });
        Survey {
            members: members.collect(),
            errors: Vec::new(),
        }
    }

    #[test]
    fn one_endpoint_accounts_for_every_member() {
        let members = json!([{"id": "1", "name": "a"}, {"id": "2", "name": "b"}, {"id": "3", "name": "c"}]);
        let security = json!({"secret": stable(1).to_string(), "clients": [], "isTruncated": false});
        let survey = Survey::from_answers(&[Answer {
            endpoint: "a".to_owned(),
            views: vec![
                json!({"id": "1", "members": members, "security": security}),
                json!({"id": "2", "members": [], "replication": {"4": {}}}),
            ],
            error: None,
        }]);

        let reports = survey
            .reports()
            .map(|(name, report)| (name, report.stage, report.lists_all_clients));
        assert_eq!(
            Vec::from_iter(reports),
            [("a", Some(stable(1)), true), ("b", None, false)]
        );
        assert_eq!(survey.members.len(), 4);
    }
}
