//! Chooses the next step of the authentication bootstrap.

use quorate_kv::{AuthCommand, AuthStatus, RoleName, UserName};
use quorate_tls::CertificateRecord;

use crate::keyspace::allowlist::Authentication;

/// The state that a member's settings call for.
pub(super) struct Goal<'a> {
    pub(super) authentication: Authentication,
    pub(super) admin: Option<&'a CertificateRecord>,
}

/// The part of the auth store on which the next step depends.
pub(super) struct Observed {
    pub(super) status: AuthStatus,
    /// `None` if there is no user `root`.
    pub(super) root_roles: Option<Vec<RoleName>>,
    pub(super) roles: Vec<RoleName>,
}

impl Goal<'_> {
    /// Returns `None` when the bootstrap is complete. No step replaces or removes anything.
    pub(super) fn next_step(&self, observed: &Observed) -> Option<AuthCommand> {
        let unregistered = self
            .admin
            .filter(|admin| !observed.roles.contains(&marker(admin)));
        if unregistered.is_none() && !self.authentication.is_missing(observed.status.switch) {
            return None;
        }

        let user = UserName::root();
        let Some(root_roles) = &observed.root_roles else {
            return Some(AuthCommand::UserAdd { user, password: None });
        };
        let certificate = unregistered.map(|admin| role_named(admin.to_string()));
        for role in std::iter::once(RoleName::root()).chain(certificate) {
            if !observed.roles.contains(&role) {
                return Some(AuthCommand::RoleAdd { role });
            }
            if !root_roles.contains(&role) {
                return Some(AuthCommand::UserGrantRole { user, role });
            }
        }
        Some(match unregistered {
            Some(admin) => AuthCommand::RoleAdd { role: marker(admin) },
            None => AuthCommand::Enable,
        })
    }
}

/// The empty role that records that `admin` was registered. It outlives the certificate's revocation.
fn marker(admin: &CertificateRecord) -> RoleName {
    role_named(format!("{}{}", CertificateRecord::MARKER_PREFIX, admin.serial))
}

fn role_named(name: String) -> RoleName {
    RoleName::parse(name).expect("the name has a prefix, so it is not empty")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_kv::{AuthSwitch, Caller, Command, Keyspace, PasswordHash, Proposal};
    use quorate_tls::ClusterSecret;

    use super::Authentication::{Optional, Required};
    use super::*;
    use crate::keyspace::allowlist::Allowlist;

    struct Fixture {
        keyspace: Keyspace,
        admin: CertificateRecord,
    }

    impl Fixture {
        fn new() -> Self {
            let secret = ClusterSecret::generate().unwrap();
            let (_, admin) = secret.issue_client("root", Duration::from_secs(3600)).unwrap();
            Self {
                keyspace: Keyspace::new(),
                admin,
            }
        }

        fn apply(&mut self, command: AuthCommand) {
            let proposal = Proposal {
                caller: Caller::Member,
                command: Command::Auth(command),
            };
            self.keyspace.apply_deferring(proposal).0.result.unwrap();
        }

        fn next_step(&self, authentication: Authentication) -> Option<AuthCommand> {
            let store = self.keyspace.auth();
            let goal = Goal {
                authentication,
                admin: Some(&self.admin),
            };
            goal.next_step(&Observed {
                status: store.status(),
                root_roles: store.user(&Caller::Member, &UserName::root()).ok(),
                roles: store.roles(&Caller::Member).unwrap(),
            })
        }

        fn bootstrap(&mut self, authentication: Authentication) {
            while let Some(step) = self.next_step(authentication) {
                self.apply(step);
            }
        }

        fn accepts_admin(&self, authentication: Authentication) -> bool {
            Allowlist::of(self.keyspace.auth(), authentication)
                .contains(&(UserName::root(), self.admin.clone()))
        }
    }

    #[test]
    fn no_certificate_is_accepted_before_the_last_step() {
        let mut fixture = Fixture::new();
        while let Some(step) = fixture.next_step(Required) {
            assert!(!fixture.accepts_admin(Required), "before {step:?}");
            fixture.apply(step);
        }
        assert!(fixture.accepts_admin(Required));
    }

    #[test]
    fn transition_registers_the_admin_and_leaves_authentication_off() {
        let mut fixture = Fixture::new();
        fixture.bootstrap(Optional);
        assert!(fixture.accepts_admin(Optional));
        assert_eq!(fixture.next_step(Required), Some(AuthCommand::Enable));
    }

    #[test]
    fn revoked_admin_is_not_registered_again() {
        let revocations: [fn(UserName, RoleName) -> AuthCommand; 3] = [
            |_, role| AuthCommand::RoleDelete { role },
            |user, role| AuthCommand::UserRevokeRole { user, role },
            |user, _| AuthCommand::UserDelete { user },
        ];
        for revoke in revocations {
            let mut fixture = Fixture::new();
            fixture.bootstrap(Optional);
            fixture.apply(revoke(UserName::root(), role_named(fixture.admin.to_string())));

            fixture.bootstrap(Required);
            assert_eq!(fixture.keyspace.auth().status().switch, AuthSwitch::On);
            assert!(!fixture.accepts_admin(Required));
        }
    }

    #[test]
    fn existing_root_keeps_its_password_and_gains_the_certificate() {
        let mut fixture = Fixture::new();
        let password = PasswordHash::new("hash");
        fixture.apply(AuthCommand::UserAdd {
            user: UserName::root(),
            password: Some(password.clone()),
        });
        fixture.apply(AuthCommand::UserGrantRole {
            user: UserName::root(),
            role: RoleName::root(),
        });
        fixture.apply(AuthCommand::Enable);

        fixture.bootstrap(Required);
        assert!(fixture.accepts_admin(Required));
        assert_eq!(
            fixture.keyspace.auth().password(&UserName::root()),
            Some(&password)
        );
    }
}
