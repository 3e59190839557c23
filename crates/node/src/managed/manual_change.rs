//! Checks a membership change that an operator requests against the members file ([`Wanted`]). Performs no I/O.
//!
//! The leader of a managed cluster makes the voters match the *listed* members, which are the entries of that file. A
//! manual change that contradicts the file would report success and then be reverted, so it is rejected before it is
//! proposed. Raft's safety does not depend on this check.
//!
//! # Invariants
//!
//! - Only what the change modifies is checked, so an existing difference from the file does not block it.
//! - Learners at unlisted addresses and leader priorities are not managed, and can be changed freely.
//! - A *standby*, which is a learner that the leader manages, is never promoted manually.

use quorate_raft::{Configuration, NodeId, Target};

use super::site::is_planned_standby;
use super::{Wanted, WantedMember};
use crate::codec::MemberContext;

/// The error returned when a manual membership change conflicts with the members file, so a managed cluster would
/// revert it. The error message explains what to do instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ListConflict {
    /// The change adds or promotes a voting member whose address is not in the members file.
    #[error(
        "a voting member of a managed cluster must be listed in the members file, because unlisted voting \
         members are removed automatically. Add NAME={address} to the members file on every member, and \
         start the new member with the same file"
    )]
    UnlistedVoter {
        /// The peer address of the new voting member.
        address: String,
    },
    /// The change places a member at an address in the members file. The cluster assigns member IDs for those
    /// addresses automatically.
    #[error(
        "the members file of this managed cluster already assigns that address to member {name:?}. Start \
         {name:?} with the same file; the cluster then adds the member automatically"
    )]
    ListedAddress {
        /// The member name in the members file.
        name: String,
    },
    /// The change removes or demotes a voting member, or removes a standby, that is in the members file.
    #[error(
        "this managed cluster would add {name:?} again because it is listed in the members file. To remove \
         the member, delete it from the file on every member. To replace the member, start it with an \
         empty data directory, and update the file if the member's address has changed"
    )]
    ListedVoter {
        /// The member name in the members file.
        name: String,
    },
    /// The change gives a voting member a name or address that differs from the members file.
    #[error(
        "this managed cluster takes the name and address of {name:?} from the members file. Change them \
         in the file on every member, and restart {name:?} with the new settings"
    )]
    DiffersFromList {
        /// The current name of the voting member.
        name: String,
    },
    /// The change promotes a member of the inactive site.
    #[error(
        "member {name:?} is a standby and cannot be promoted individually. To move the votes to its site, run \
         `quorate recover --switchover {}` (in a library application, use `quorate::recovery`)",
        crate::shell::shell_word(name)
    )]
    Standby {
        /// The name of the standby.
        name: String,
    },
}

impl Wanted {
    /// Checks that a membership change from `members` to `target` is consistent with this members file. Existing
    /// differences from the file are ignored so that they do not block an unrelated change.
    ///
    /// # Errors
    /// Fails with a `ListConflict` if the change contradicts the file. Removing a learner that is neither a standby
    /// nor being promoted always passes, even if it has a listed address.
    pub fn check_change(&self, members: &Configuration, target: &Target) -> Result<(), ListConflict> {
        // A `Target` is the membership at which a change ends. `present` includes the effect of any pending change, so
        // a removal that is already in progress is not attributed to this one.
        let present = Target::of(members);
        for node in present.voters().difference(target.voters()) {
            self.check_removed_voter(&MemberContext::of(&members.info(*node)))?;
        }

        for node in present
            .learners()
            .iter()
            .copied()
            .filter(|node| is_planned_standby(&present, *node))
        {
            self.check_standby(node, &MemberContext::of(&members.info(node)), target)?;
        }

        // This visits all voters and learners of the target. A `MemberContext` has a member's name and peer addresses.
        // For a member that the change adds, `old` has neither.
        for (node, info) in target.info() {
            let old = MemberContext::of(&members.info(*node));
            let new = MemberContext::of(info);
            // A newcomer is a learner that a pending change already promotes, so this change does not add it.
            let was_voter = members.is_voter(*node) || members.newcomers().contains(node);

            // A learner may be unlisted, so the checks for voters would wrongly reject it. An existing voter may move
            // to its listed address. A new voter passes both checks only if it is a learner that already has a listed
            // address.
            if !target.voters().contains(node) {
                self.check_takes_no_listed_address(&old, &new)?;
            } else if was_voter {
                self.check_updated_voter(&old, &new)?;
            } else {
                self.check_takes_no_listed_address(&old, &new)?;
                self.check_added_voter(&new)?;
            }
        }
        Ok(())
    }

    /// A standby may only be removed, and only once it is no longer listed.
    fn check_standby(&self, node: NodeId, old: &MemberContext, target: &Target) -> Result<(), ListConflict> {
        let name = old.name.clone();
        match target.info().get(&node) {
            None => self.check_removed_voter(old),
            Some(_) if target.voters().contains(&node) => Err(ListConflict::Standby { name }),
            Some(info) if is_planned_standby(target, node) && MemberContext::of(info) == *old => Ok(()),
            Some(_) => Err(ListConflict::DiffersFromList { name }),
        }
    }

    /// The leader would add a listed member again. Either the address or the name identifies it, because the other
    /// may have just been edited in the file.
    fn check_removed_voter(&self, old: &MemberContext) -> Result<(), ListConflict> {
        match self.at_address_of(old).or(self.named(&old.name)) {
            Some(listed) => Err(ListConflict::ListedVoter {
                name: listed.name.clone(),
            }),
            None => Ok(()),
        }
    }

    /// The leader would restore a voter's listed name and address, so they may only be changed to match the file.
    fn check_updated_voter(&self, old: &MemberContext, new: &MemberContext) -> Result<(), ListConflict> {
        // Every remaining voter is checked. One that already differs from the file must not block an unrelated change.
        let is_unchanged = old.addresses.first() == new.addresses.first() && old.name == new.name;
        let matches_file = self
            .at_address_of(new)
            .is_some_and(|listed| listed.name == new.name);
        if is_unchanged || matches_file {
            return Ok(());
        }
        Err(ListConflict::DiffersFromList {
            name: old.name.clone(),
        })
    }

    /// The leader would remove a voter whose address is not listed.
    fn check_added_voter(&self, new: &MemberContext) -> Result<(), ListConflict> {
        if self.at_address_of(new).is_some() {
            return Ok(());
        }
        let address = new.addresses.first().map_or("HOST:PORT", String::as_str);
        Err(ListConflict::UnlistedVoter {
            address: address.to_owned(),
        })
    }

    /// The process at a listed address draws its own member ID, and would never use one that was added manually.
    fn check_takes_no_listed_address(
        &self,
        old: &MemberContext,
        new: &MemberContext,
    ) -> Result<(), ListConflict> {
        // A learner that the leader has added at a listed address must not block a change that leaves it there.
        let changes_address = old.addresses.first() != new.addresses.first();
        if changes_address && let Some(listed) = self.at_address_of(new) {
            return Err(ListConflict::ListedAddress {
                name: listed.name.clone(),
            });
        }
        Ok(())
    }

    /// Returns the listed member at the first address of `context`, which is the one that peers connect to.
    fn at_address_of(&self, context: &MemberContext) -> Option<&WantedMember> {
        self.at_address(context.addresses.first()?)
    }
}
