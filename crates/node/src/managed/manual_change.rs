//! Checks a membership change that an operator requests against the list of members.
//!
//! The leader makes the voters match the list, so it would undo a change that contradicts it. Such a change is refused
//! before it is proposed. Learners at unlisted addresses and leader priorities are not managed, and may be changed.

use quorate_raft::{Configuration, NodeId, Target};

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
    /// The change removes or demotes a voting member that is in the members file.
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
}

impl Wanted {
    /// Checks that a membership change from `members` to `target` is consistent with this members file. Existing
    /// differences from the file are ignored so that they do not block an unrelated change.
    ///
    /// # Errors
    /// Fails if the leader would revert any part of the change.
    pub fn check_change(&self, members: &Configuration, target: &Target) -> Result<(), ListConflict> {
        let present = Target::of(members);
        for node in present.voters().difference(target.voters()) {
            let context = MemberContext::of(&members.info(*node));
            if let Some(listed) = self.at_address_of(&context).or(self.named(&context.name)) {
                let name = listed.name.clone();
                return Err(ListConflict::ListedVoter { name });
            }
        }
        for (node, info) in target.info() {
            self.check_member(members, target, *node, &MemberContext::of(info))?;
        }
        Ok(())
    }

    fn check_member(
        &self,
        members: &Configuration,
        target: &Target,
        node: NodeId,
        new: &MemberContext,
    ) -> Result<(), ListConflict> {
        let old = MemberContext::of(&members.info(node));
        let listed = self.at_address_of(new);
        let keeps_address = old.addresses.first() == new.addresses.first();
        let will_vote = target.voters().contains(&node);
        let was_to_vote = members.is_voter(node) || members.newcomers().contains(&node);
        if will_vote && was_to_vote {
            let is_unchanged = keeps_address && old.name == new.name;
            let follows_list = listed.is_some_and(|listed| listed.name == new.name);
            if is_unchanged || follows_list {
                return Ok(());
            }
            return Err(ListConflict::DiffersFromList { name: old.name });
        }
        match listed {
            Some(listed) if !keeps_address => Err(ListConflict::ListedAddress {
                name: listed.name.clone(),
            }),
            None if will_vote => Err(ListConflict::UnlistedVoter {
                address: new
                    .addresses
                    .first()
                    .map_or("HOST:PORT", String::as_str)
                    .to_owned(),
            }),
            Some(_) | None => Ok(()),
        }
    }

    fn at_address_of(&self, context: &MemberContext) -> Option<&WantedMember> {
        let address = context.addresses.first()?;
        self.members().iter().find(|listed| listed.address == *address)
    }
}
