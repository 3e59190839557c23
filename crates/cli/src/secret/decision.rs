//! Decides whether a cluster file may advance to the next stage of a rotation. This module performs no I/O.
//!
//! Members accept each other if they are at most one stage apart. The file therefore advances only when every member
//! has its present stage, after which the new file can be copied to the members in any order.

use crate::credentials::survey::{Client, Survey, WrongCopy};
use quorate_tls::{CertificateRecord, SecretStage};
use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Rotate,
    Retire,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Advance,
    /// Advancing could lock out a member or a client. The operator may accept that with `--force`.
    Blocked(BTreeSet<Blocker>),
    /// The file has already taken the step. The set describes the members that may not have it yet.
    AlreadyTaken(BTreeSet<Blocker>),
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(super) enum Blocker {
    #[error("no member responded ({0}); start the cluster, or check --endpoints")]
    NoResponse(String),
    #[error("member {0:?} is unreachable; start it, or remove it from the cluster file")]
    Unreachable(String),
    #[error(
        "member {0:?} is not in this file, so distributing the file would remove it; use a member's current \
         cluster file, or finish removing the member first"
    )]
    Unlisted(String),
    #[error("member {0:?} runs without a cluster file; restart it with --cluster-file")]
    NoSecret(String),
    #[error("member {0:?} has an earlier version of the secret; copy the cluster file to it")]
    Behind(String),
    #[error("member {member:?} ignores its cluster file: {problem}")]
    IgnoresFile { member: String, problem: String },
    #[error("member {0:?} could not list all of its clients; check that they have new credentials")]
    UnknownClients(String),
    #[error(
        "user {user:?} at {address} still uses old credentials (serial {serial}); renew them with `quorate \
         credentials issue` and restart the client, or revoke them with `quorate credentials revoke --serial`"
    )]
    OldClient {
        user: String,
        address: String,
        serial: String,
    },
    #[error(
        "user {0:?} has only old credentials, and a recently added, replaced or upgraded member cannot tell whether \
         they are in use; renew them with `quorate credentials issue`, or revoke them"
    )]
    UnobservedUser(String),
}

/// Decides a step for a cluster file that is at stage `file` and has the `listed` members.
///
/// # Errors
/// If the file is not the cluster's latest. Nothing overrides that, because members would reject the result.
pub(super) fn decide(
    step: Step,
    file: SecretStage,
    listed: &[String],
    survey: &Survey,
) -> Result<Decision, WrongCopy> {
    survey.check_copy(file)?;
    let mut blockers = member_blockers(file, survey);
    match (step, file.rotating) {
        (Step::Rotate, true) | (Step::Retire, false) => return Ok(Decision::AlreadyTaken(blockers)),
        (Step::Rotate, false) => {}
        (Step::Retire, true) => blockers.extend(client_blockers(file, survey)),
    }
    let unlisted = survey
        .members
        .iter()
        .filter(|member| !listed.contains(&member.name));
    blockers.extend(unlisted.map(|member| Blocker::Unlisted(member.name.clone())));
    Ok(if blockers.is_empty() {
        Decision::Advance
    } else {
        Decision::Blocked(blockers)
    })
}

/// Returns the users whose unexpired certificates all predate `generation`.
pub(super) fn users_to_renew(
    records: &[(String, CertificateRecord)],
    generation: u32,
    now: i64,
) -> BTreeSet<&str> {
    let unexpired = || records.iter().filter(|(_, record)| record.expires >= now);
    let mut users: BTreeSet<&str> = unexpired().map(|(user, _)| user.as_str()).collect();
    for (user, _) in unexpired().filter(|(_, record)| record.generation >= generation) {
        users.remove(user.as_str());
    }
    users
}

fn member_blockers(file: SecretStage, survey: &Survey) -> BTreeSet<Blocker> {
    if survey.members.is_empty() {
        return [Blocker::NoResponse(survey.errors.join("; "))].into();
    }
    let blockers = survey.members.iter().filter_map(|member| {
        let name = member.name.clone();
        let Some(report) = &member.report else {
            return Some(Blocker::Unreachable(name));
        };
        match (report.stage, report.problem.clone()) {
            (None, _) => Some(Blocker::NoSecret(name)),
            (Some(_), Some(problem)) => Some(Blocker::IgnoresFile {
                member: name,
                problem,
            }),
            (Some(stage), None) => (stage != file).then_some(Blocker::Behind(name)),
        }
    });
    blockers.collect()
}

fn client_blockers(file: SecretStage, survey: &Survey) -> Vec<Blocker> {
    let mut blockers = Vec::new();
    for (name, report) in survey.reports() {
        if !report.lists_all_clients {
            blockers.push(Blocker::UnknownClients(name.to_owned()));
        }
        blockers.extend(
            report
                .unobserved_users
                .iter()
                .cloned()
                .map(Blocker::UnobservedUser),
        );
        // Clients of even earlier generations are already rejected.
        let previous = Some(file.generation.saturating_sub(1));
        for client in report
            .clients
            .iter()
            .filter(|client| client.generation == previous && !has_switched(client, survey))
        {
            blockers.push(Blocker::OldClient {
                user: client.user.clone(),
                address: client.address.clone(),
                serial: client.serial.clone(),
            });
        }
    }
    blockers
}

/// True if the user has since connected with newer credentials. A member cannot see that on another member.
fn has_switched(old: &Client, survey: &Survey) -> bool {
    let mut clients = survey.reports().flat_map(|(_, report)| &report.clients);
    old.connections == 0
        && clients.any(|new| {
            new.user == old.user && new.generation > old.generation && new.handshake_age < old.handshake_age
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::credentials::survey::Report;
    use crate::credentials::survey::tests::{rotating, stable, survey};

    /// Decides for a file that lists members "a" and "b".
    fn decide(step: Step, file: SecretStage, survey: &Survey) -> Result<Decision, WrongCopy> {
        super::decide(step, file, &["a".into(), "b".into()], survey)
    }

    fn blocked(blocker: Blocker) -> Result<Decision, WrongCopy> {
        Ok(Decision::Blocked([blocker].into()))
    }

    fn retire_with(change: impl FnOnce(&mut Report)) -> Result<Decision, WrongCopy> {
        let mut survey = survey(&[Some(rotating(3))]);
        change(survey.members[0].report.as_mut().unwrap());
        decide(Step::Retire, rotating(3), &survey)
    }

    #[test]
    fn each_step_requires_the_present_stage_on_every_member() {
        for (step, file, earlier) in [
            (Step::Rotate, stable(2), rotating(2)),
            (Step::Retire, rotating(2), stable(1)),
        ] {
            let with = |other| decide(step, file, &survey(&[Some(file), other]));
            assert_eq!(with(Some(file)), Ok(Decision::Advance));
            assert_eq!(with(Some(earlier)), blocked(Blocker::Behind("b".into())));
            assert_eq!(with(None), blocked(Blocker::Unreachable("b".into())));
            assert_eq!(
                decide(step, file, &survey(&[])),
                blocked(Blocker::NoResponse(String::new()))
            );
        }
    }

    #[test]
    fn repeated_step_only_reports_progress() {
        for (step, file, earlier) in [
            (Step::Rotate, rotating(2), stable(1)),
            (Step::Retire, stable(2), rotating(2)),
        ] {
            let decision = decide(step, file, &survey(&[Some(file), Some(earlier)]));
            assert_eq!(
                decision,
                Ok(Decision::AlreadyTaken([Blocker::Behind("b".into())].into()))
            );
        }
    }

    #[test]
    fn outdated_diverged_and_foreign_copies_never_advance() {
        let diverged = SecretStage {
            fingerprint: 99,
            ..rotating(2)
        };
        let foreign = SecretStage {
            id: "fedcba9876543210".parse().unwrap(),
            ..stable(1)
        };
        for step in [Step::Rotate, Step::Retire] {
            for (file, member, expected) in [
                (stable(1), rotating(2), WrongCopy::Outdated("b".into())),
                (rotating(2), stable(2), WrongCopy::Outdated("b".into())),
                (rotating(2), diverged, WrongCopy::Diverged("b".into())),
                (stable(2), diverged, WrongCopy::Diverged("b".into())),
                (stable(1), foreign, WrongCopy::Foreign("b".into())),
            ] {
                assert_eq!(
                    decide(step, file, &survey(&[Some(file), Some(member)])),
                    Err(expected)
                );
            }
        }
    }

    #[test]
    fn only_clients_of_the_previous_generation_block_retirement() {
        let client = |generation: u32| Client {
            user: "app".into(),
            serial: generation.to_string(),
            generation: Some(generation),
            address: "::1".into(),
            ..Client::default()
        };
        let expected = Blocker::OldClient {
            user: "app".into(),
            address: "::1".into(),
            serial: "2".into(),
        };
        assert_eq!(
            retire_with(|report| report.clients.extend([1, 2, 3].map(client))),
            blocked(expected)
        );
    }

    #[test]
    fn copy_that_lacks_a_member_blocks() {
        for (step, file) in [(Step::Rotate, stable(1)), (Step::Retire, rotating(2))] {
            assert_eq!(
                decide(step, file, &survey(&[Some(file); 3])),
                blocked(Blocker::Unlisted("c".into()))
            );
        }
    }

    #[test]
    fn idle_client_stops_blocking_when_another_member_sees_its_replacement() {
        let client = |user: &str, generation, connections, handshake_age| Client {
            user: user.into(),
            generation: Some(generation),
            connections,
            handshake_age,
            ..Client::default()
        };
        for (connections, user, age, advances) in [
            (0, "app", 1.0, true),
            (0, "app", 9.0, false),
            (0, "other", 1.0, false),
            (1, "app", 1.0, false),
        ] {
            let mut survey = survey(&[Some(rotating(2)); 2]);
            survey.members[0].report.as_mut().unwrap().clients = vec![client("app", 1, connections, 5.0)];
            survey.members[1].report.as_mut().unwrap().clients = vec![client(user, 2, 0, age)];
            let decision = decide(Step::Retire, rotating(2), &survey);
            assert_eq!(decision == Ok(Decision::Advance), advances, "{decision:?}");
        }
    }

    #[test]
    fn member_in_an_uncertain_state_blocks() {
        assert_eq!(
            retire_with(|report| report.lists_all_clients = false),
            blocked(Blocker::UnknownClients("a".into()))
        );
        assert_eq!(
            retire_with(|report| report.stage = None),
            blocked(Blocker::NoSecret("a".into()))
        );
        let expected = Blocker::IgnoresFile {
            member: "a".into(),
            problem: "truncated".into(),
        };
        assert_eq!(
            retire_with(|report| report.problem = Some("truncated".into())),
            blocked(expected)
        );
    }

    #[test]
    fn users_need_renewal_until_they_have_a_new_certificate() {
        let records = [
            ("old", 1, 9),
            ("renewed", 1, 9),
            ("renewed", 2, 9),
            ("expired", 1, 1),
        ];
        let records = records.map(|(user, generation, expires)| {
            (
                user.to_owned(),
                CertificateRecord {
                    serial: "1f".into(),
                    expires,
                    generation,
                },
            )
        });
        assert_eq!(users_to_renew(&records, 2, 5), ["old"].into());
    }
}
