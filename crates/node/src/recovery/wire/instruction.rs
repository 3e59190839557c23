//! The wire format of an [`Instruction`] and the name of its recipient.

use bytes::Bytes;

use super::{Attachment, Response, SITES, address, ancestry, code_of, name, variant_of};
use crate::codec::DecodeError;
use crate::codec::frame::ClusterId;
use crate::recovery::{Build, BuildInput, Instruction, Slot};
use crate::storage::ancestry::Attempt;

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct WireOrder {
    #[prost(string, tag = "1")]
    recipient: String,
    #[prost(uint64, tag = "2")]
    attempt_number: u64,
    #[prost(fixed64, tag = "3")]
    attempt_nonce: u64,
    #[prost(oneof = "Kind", tags = "4, 5, 6, 7, 8, 9, 10")]
    kind: Option<Kind>,
    #[prost(string, repeated, tag = "11")]
    request: Vec<String>,
    #[prost(bytes = "bytes", tag = "12")]
    build_context: Bytes,
}

impl WireOrder {
    pub(super) fn of(recipient: &str, instruction: &Instruction, attachment: &Attachment) -> Self {
        let (attempt, kind) = match instruction.clone() {
            Instruction::Probe => (NO_ATTEMPT, Kind::Probe(())),
            Instruction::Fence { attempt, builder } => (attempt, Kind::Fence(WireFence { builder })),
            Instruction::Build(build) => (build.attempt, Kind::Build(WireBuild::of(&build))),
            Instruction::Rejoin {
                attempt,
                cluster,
                peers,
            } => {
                let rejoin = WireRejoin {
                    cluster: cluster.0,
                    peers: Vec::from_iter(peers),
                };
                (attempt, Kind::Rejoin(rejoin))
            }
            Instruction::Resume(attempt) => (attempt, Kind::Resume(())),
            Instruction::Cancel(attempt) => (attempt, Kind::Cancel(())),
            Instruction::Switchover(cluster, site) => {
                let switchover = WireSwitchover {
                    cluster: cluster.0,
                    site: code_of(&SITES, &site),
                };
                (NO_ATTEMPT, Kind::Switchover(switchover))
            }
        };
        Self {
            recipient: recipient.to_owned(),
            attempt_number: attempt.number,
            attempt_nonce: attempt.nonce,
            kind: Some(kind),
            request: attachment.request.clone(),
            build_context: attachment.build_context.clone(),
        }
    }

    pub(super) fn checked(self) -> Result<Response, DecodeError> {
        let attempt = Attempt {
            number: self.attempt_number,
            nonce: self.attempt_nonce,
        };
        let instruction = match self.kind.ok_or(DecodeError::Missing("supported instruction"))? {
            Kind::Fence(wire) => Instruction::Fence {
                attempt,
                builder: wire.builder.map(name).transpose()?,
            },
            Kind::Build(wire) => Instruction::Build(Box::new(wire.checked(attempt)?)),
            Kind::Rejoin(wire) => Instruction::Rejoin {
                attempt,
                cluster: ClusterId(wire.cluster),
                peers: wire.peers.into_iter().map(address).collect::<Result<_, _>>()?,
            },
            Kind::Probe(()) => Instruction::Probe,
            Kind::Resume(()) => Instruction::Resume(attempt),
            Kind::Cancel(()) => Instruction::Cancel(attempt),
            Kind::Switchover(wire) => {
                Instruction::Switchover(ClusterId(wire.cluster), variant_of(&SITES, wire.site)?)
            }
        };
        let attachment = Attachment {
            request: self.request,
            build_context: self.build_context,
        };
        Ok(Response::Order(name(self.recipient)?, instruction, attachment))
    }
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum Kind {
    #[prost(message, tag = "4")]
    Fence(WireFence),
    #[prost(message, tag = "5")]
    Build(WireBuild),
    #[prost(message, tag = "6")]
    Rejoin(WireRejoin),
    #[prost(message, tag = "7")]
    Resume(()),
    #[prost(message, tag = "8")]
    Switchover(WireSwitchover),
    #[prost(message, tag = "9")]
    Cancel(()),
    #[prost(message, tag = "10")]
    Probe(()),
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireFence {
    #[prost(string, optional, tag = "1")]
    builder: Option<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireBuild {
    #[prost(bool, tag = "1")]
    is_prepared: bool,
    #[prost(uint32, optional, tag = "2")]
    set_aside: Option<u32>,
    #[prost(string, tag = "3")]
    ancestry: String,
    #[prost(uint64, tag = "4")]
    highest_revision: u64,
    // Release 0.2.3 sends tag 5.
    #[prost(fixed32, optional, tag = "6")]
    pending_takeover: Option<u32>,
}

impl WireBuild {
    fn of(build: &Build) -> Self {
        Self {
            is_prepared: build.input == BuildInput::Prepared,
            set_aside: match build.input {
                BuildInput::Own(Slot::SetAside(number)) => Some(number),
                BuildInput::Own(Slot::Current) | BuildInput::Prepared => None,
            },
            ancestry: build.ancestry.format(),
            highest_revision: build.highest_revision,
            pending_takeover: build.pending_takeover,
        }
    }

    fn checked(self, attempt: Attempt) -> Result<Build, DecodeError> {
        let slot = self.set_aside.map_or(Slot::Current, Slot::SetAside);
        Ok(Build {
            attempt,
            input: if self.is_prepared {
                BuildInput::Prepared
            } else {
                BuildInput::Own(slot)
            },
            ancestry: ancestry(&self.ancestry)?,
            highest_revision: self.highest_revision,
            pending_takeover: self.pending_takeover,
        })
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireRejoin {
    #[prost(fixed64, tag = "1")]
    cluster: u64,
    #[prost(string, repeated, tag = "2")]
    peers: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireSwitchover {
    #[prost(fixed64, tag = "1")]
    cluster: u64,
    #[prost(uint32, tag = "2")]
    site: u32,
}

const NO_ATTEMPT: Attempt = Attempt { number: 0, nonce: 0 };
