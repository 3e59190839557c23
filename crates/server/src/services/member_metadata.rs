//! Metadata of requests and responses about members, for information that has no field in etcd's messages.

use quorate::managed::is_standby;
use quorate::members::{Configuration, MemberKind};
use quorate::{MemberContext, NodeId};
use quorate_etcd_api::etcdserverpb::Member;
use tonic::Status;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};

/// The properties of a new member that are sent as metadata.
pub(super) struct NewMemberMetadata {
    pub(super) name: String,
    pub(super) kind: MemberKind,
    pub(super) replaces: Option<NodeId>,
}

impl NewMemberMetadata {
    /// Parses the metadata of a request.
    ///
    /// # Errors
    /// If a value is malformed.
    pub(super) fn of(metadata: &MetadataMap) -> Result<NewMemberMetadata, Status> {
        let text = |key: &'static str| {
            let value = metadata.get(key).map(|value| value.to_str()).transpose();
            value.map_err(|_| {
                Status::invalid_argument(format!("quorate: request metadata {key} must be ASCII text"))
            })
        };
        let replaces = text("quorate-replaces")?.map(|id| u64::from_str_radix(id, 16));
        let replaces = replaces.transpose().map_err(|_| {
            Status::invalid_argument(
                "quorate: request metadata quorate-replaces must be a hexadecimal member ID",
            )
        })?;
        Ok(NewMemberMetadata {
            name: text("quorate-name")?.unwrap_or_default().to_owned(),
            kind: match text("quorate-kind")? {
                None | Some("full") => MemberKind::Full,
                Some("witness") => MemberKind::Witness,
                Some(_) => {
                    let problem = "quorate: request metadata quorate-kind must be \"full\" or \"witness\"";
                    return Err(Status::invalid_argument(problem));
                }
            },
            replaces: replaces.map(NodeId),
        })
    }
}

/// Adds the id and the name of each listed member that was never started. Its name in the list is empty, because
/// that is how etcd's clients recognize such a member.
pub(super) fn name_unstarted(list: &[Member], members: &Configuration, metadata: &mut MetadataMap) {
    for member in list.iter().filter(|member| member.name.is_empty()) {
        let name = MemberContext::of(&members.info(NodeId(member.id))).name;
        if !name.is_empty()
            && let Ok(value) = AsciiMetadataValue::try_from(format!("{:016x} {name}", member.id))
        {
            metadata.append("quorate-unstarted", value);
        }
    }
}

/// Adds the ids of the witnesses and of the standbys, separated by commas. A value is sent even if it is empty, so that
/// a client can tell a cluster without such members from a server that does not report them.
pub(super) fn name_roles(members: &Configuration, metadata: &mut MetadataMap) {
    let mut insert = |key: &'static str, has_role: &dyn Fn(&NodeId) -> bool| {
        let nodes = members.members().into_iter().filter(has_role);
        let ids: Vec<String> = nodes.map(|node| format!("{:016x}", node.0)).collect();
        if let Ok(value) = AsciiMetadataValue::try_from(ids.join(",")) {
            metadata.insert(key, value);
        }
    };
    insert("quorate-witnesses", &|node| {
        members.kind(*node) == MemberKind::Witness
    });
    insert("quorate-standbys", &|node| is_standby(members, *node));
}
