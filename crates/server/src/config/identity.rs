//! The ids of a cluster and its members.
//!
//! Ids are hashes of the peer URLs and the token, so that all members compute the same ids without asking
//! each other.

use std::collections::BTreeMap;

use sha2::{Digest, Sha256};

use super::ServerConfig;
use super::check::join;
use crate::restore::Salt;
use crate::url::Url;

/// The ids of a cluster and its members. All members compute the same ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's id.
    pub cluster_id: u64,
    /// This member's id.
    pub member_id: u64,
    /// The members by id, as known before the log is read.
    pub members: BTreeMap<u64, MemberConfig>,
    /// The ids of the witnesses among them, needed until the log itself says which members are witnesses.
    pub witnesses: Vec<u64>,
}

/// A member as described by the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberConfig {
    /// The name of the member.
    pub name: String,
    /// The URLs at which its peers reach it, sorted.
    pub peer_urls: Vec<Url>,
}

impl ServerConfig {
    /// Computes the ids of this member and its peers. The ids of a restored cluster also depend on a salt.
    pub(crate) fn identity(&self, salt: Option<&Salt>) -> Identity {
        let salted = |text: String| match salt {
            None => text,
            Some(salt) => format!("{text}\n{}", salt.as_str()),
        };
        let mut members = BTreeMap::new();
        let mut witnesses = Vec::new();
        // Stays 0 if the flags do not name this member, which is allowed once its directory has the id.
        let mut member_id = 0;
        for (name, urls) in self.initial_cluster.iter() {
            let text = format!("{}\n{}", join(urls), self.initial_cluster_token);
            let id = hash_id(&salted(text));
            if name == self.name {
                member_id = id;
            }
            if self.initial_witnesses.contains(name) {
                witnesses.push(id);
            }
            let member = MemberConfig {
                name: name.to_owned(),
                peer_urls: urls.iter().cloned().collect(),
            };
            members.insert(id, member);
        }
        let ids: Vec<String> = members.keys().map(|id| format!("{id:016x}")).collect();
        Identity {
            cluster_id: hash_id(&ids.join("\n")),
            member_id,
            members,
            witnesses,
        }
    }
}

/// The first eight bytes of the text's SHA-256. Never 0, because 0 means "none" in messages.
fn hash_id(text: &str) -> u64 {
    let digest = Sha256::digest(text.as_bytes());
    let mut head = [0; 8];
    head.copy_from_slice(&digest[..8]);
    u64::from_be_bytes(head).max(1)
}
