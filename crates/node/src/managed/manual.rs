//! Checks a membership change that an operator requests against the list of members.
//!
//! The leader makes the voters match the list, so it would undo a change that contradicts it. Such a change is refused
//! before it is proposed. Learners at unlisted addresses and leader priorities are not managed, and may be changed.

use quorate_raft::{Configuration, NodeId, Target};

use super::{Wanted, WantedMember};
use crate::codec::MemberContext;

/// The reason why a managed cluster would undo a membership change. `Display` says what to do instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ListConflict {
    /// The change adds or promotes a voter at an address that is not listed.
    #[error(
        "this cluster is managed, and would remove a voter that is not in its members file. To add a voter, add \
         NAME={address} to that file on every member, and start the new member with the same file"
    )]
    UnlistedVoter {
        /// The peer address of the new voter.
        address: String,
    },
    /// The change puts a member at a listed address, where the cluster assigns the id itself.
    #[error(
        "this cluster is managed, and its members file lists {name:?} at that address. Start {name:?} with the same \
         file, and it is added automatically"
    )]
    ListedAddress {
        /// The listed name.
        name: String,
    },
    /// The change removes or demotes a listed voter.
    #[error(
        "this cluster is managed, and would add {name:?} again because it is in the members file. To remove it, delete \
         it from that file on every member. To replace it, start it with an empty data directory, and update its \
         address in the file if that has changed"
    )]
    ListedVoter {
        /// The listed name.
        name: String,
    },
    /// The change gives a voter a name or an address that differs from the list.
    #[error(
        "this cluster is managed, and takes the name and address of {name:?} from its members file. Change them in \
         that file on every member, and restart {name:?} with the new settings"
    )]
    DiffersFromList {
        /// The current name of the voter.
        name: String,
    },
}

impl Wanted {
    /// Checks that a cluster with this list would keep a change from `members` to `target`. Differences from the list
    /// that exist already are ignored, so that they do not block an unrelated change.
    ///
    /// # Errors
    /// If the leader would undo a part of the change.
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
