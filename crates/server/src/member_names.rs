//! The names of the members, for people who read the log.
//!
//! Members publish their names through the log, and may be added or renamed while this one runs. Until a name
//! is published, the one in the flags counts.

use std::collections::BTreeMap;

use parking_lot::RwLock;
use quorate_kv::Keyspace;

use crate::config::Identity;

/// The known names by the ids of the members.
#[derive(Debug, Default)]
pub(crate) struct MemberNames(RwLock<BTreeMap<u64, String>>);

impl MemberNames {
    /// Adds the names that are known from the flags. `own` is this member's name.
    pub(crate) fn add_configured(&self, own: &str, identity: &Identity) {
        let mut names = self.0.write();
        for (id, member) in &identity.members {
            names.insert(*id, member.name.clone());
        }
        names.insert(identity.member_id, own.to_owned());
    }

    /// Adds the names that members have published.
    pub(crate) fn add_published(&self, keyspace: &Keyspace) {
        let mut names = self.0.write();
        for member in keyspace.members().filter(|member| !member.name.is_empty()) {
            names.insert(member.id.0, member.name.clone());
        }
    }

    /// The name of a member; `None` if it is not known.
    pub(crate) fn get(&self, member: u64) -> Option<String> {
        self.0
            .read()
            .get(&member)
            .filter(|name| !name.is_empty())
            .cloned()
    }

    /// The name and the id of a member, or just the id if the name is not known.
    pub(crate) fn describe(&self, member: u64) -> String {
        match self.get(member) {
            Some(name) => format!("\"{name}\" ({member:016x})"),
            None => format!("{member:016x}"),
        }
    }

    /// Describes the members in a text of the consensus core, which writes the id 10 as `n10`.
    pub(crate) fn describe_in(&self, text: &str) -> String {
        let words = text.split_inclusive(|letter: char| !letter.is_ascii_alphanumeric());
        let described = words.map(|word| {
            let id = word.trim_end_matches(|letter: char| !letter.is_ascii_alphanumeric());
            match id.strip_prefix('n').and_then(|id| id.parse().ok()) {
                Some(member) => self.describe(member) + &word[id.len()..],
                None => word.to_owned(),
            }
        });
        described.collect()
    }
}

#[cfg(test)]
mod tests {
    use quorate_kv::{Command, Member, MemberId};

    use super::*;

    #[test]
    fn members_are_called_by_name_and_hexadecimal_id() {
        let names = MemberNames::default();
        let mut keyspace = Keyspace::new();
        for (id, name) in [(10, "b"), (12, "")] {
            keyspace.apply(Command::PublishMember(Member {
                id: MemberId(id),
                name: name.to_owned(),
                peer_urls: Vec::new(),
                client_urls: Vec::new(),
            }));
        }
        names.add_published(&keyspace);
        assert_eq!(
            names.describe_in("follows n10 in term 3, not n12, none, n1@2: (n10+n11)"),
            "follows \"b\" (000000000000000a) in term 3, not 000000000000000c, none, 0000000000000001@2: \
             (\"b\" (000000000000000a)+000000000000000b)"
        );
    }
}
