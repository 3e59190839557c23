//! What each member reports about its cluster secret and its clients. This module performs no I/O.

use quorate_ctl::diagnosis::Answer;
pub(crate) use quorate_server::view::Client;
use quorate_server::view::Security;
use quorate_tls::SecretStage;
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
    /// See [`Security::unobserved_users`].
    pub(crate) unobserved_users: Vec<String>,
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
    pub(super) fn from_answers(answers: &[Answer]) -> anyhow::Result<Self> {
        let mut errors = Vec::new();
        let mut views = Vec::new();
        for answer in answers {
            // An answer with an error has at most the public view, which says nothing about the secret.
            match &answer.error {
                Some(error) => errors.push(format!("{}: {error}", answer.endpoint)),
                None => views.extend(crate::status::views_in(answer)?),
            }
        }

        // The health verdict has the names, but lists no members just after a start. The Raft configuration always does.
        let listed = views
            .iter()
            .flat_map(|view| &view.members)
            .map(|member| &member.id);
        let configured = views.iter().flat_map(|view| view.replication.keys());
        let members = BTreeSet::from_iter(listed.chain(configured))
            .into_iter()
            .map(|id| {
                let name = views.iter().find_map(|view| view.name_of(id));
                let view = views.iter().find(|view| view.id.as_ref() == Some(id));
                Member {
                    name: name.unwrap_or(id).to_owned(),
                    report: view.map(|view| Report::of(&view.security)),
                }
            });
        let mut members = Vec::from_iter(members);
        members.sort_by(|left, right| left.name.cmp(&right.name));
        Ok(Self { members, errors })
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
    fn of(security: &Security) -> Self {
        Self {
            stage: security.secret.as_ref().and_then(|text| text.parse().ok()),
            problem: security.secret_problem.clone(),
            lists_all_clients: security.clients.is_some() && !security.is_truncated,
            clients: security.clients.clone().unwrap_or_default(),
            unobserved_users: security.unobserved_users.clone(),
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
        let members = [("1", "a"), ("2", "b"), ("3", "c")]
            .map(|(id, name)| json!({"id": id, "name": name, "state": "well"}));
        let security = json!({"secret": stable(1).to_string(), "clients": [], "isTruncated": false});
        let survey = Survey::from_answers(&[Answer {
            endpoint: "a".to_owned(),
            views: vec![
                json!({"id": "1", "state": "well", "findings": [], "members": members, "security": security}),
                json!({"id": "2", "state": "well", "findings": [], "members": [],
                    "replication": {"4": {"role": "learner"}}}),
            ],
            error: None,
        }])
        .unwrap();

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
