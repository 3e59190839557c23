//! Kubernetes' objects: their names, and the order in which they can come back while its controllers run.
//!
//! - The API server takes a revision for the change of one object. If several share one, a list can have some of them
//!   under that revision, and the watch from there never brings the others. So each object is written alone.
//! - The garbage collector deletes an object whose owner does not exist. So owners come before what they own.
//! - A controller that sees an owner alone creates new objects for it, but not in a namespace that does not exist. So a
//!   namespace comes back last.

use std::collections::BTreeMap;

use prost::Message;
use serde_json::Value;

use crate::changes::{Change, Verb};

/// The prefix of the keys of Kubernetes.
pub const REGISTRY: &[u8] = b"/registry/";

/// An object, as its key and its value describe it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// The kind, such as `Pod`. If the value is encrypted or unknown, this is the resource in the key, such as `secrets`.
    pub kind: String,
    /// `NAMESPACE/NAME`, or the name alone for an object of the whole cluster.
    pub name: String,
    /// The resource in the key.
    resource: String,
    /// `None` if the value cannot be read.
    metadata: Option<Metadata>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Metadata {
    uid: String,
    owners: Vec<String>,
    is_being_deleted: bool,
}

impl Object {
    /// The object with this key and value, or `None` if the key is not one of Kubernetes.
    pub(crate) fn read(key: &[u8], value: &[u8]) -> Option<Object> {
        let Some((resource, name)) = split(key) else {
            return Self::read_outside_registry(key, value);
        };
        let [resource, name] = [resource, name].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        let (kind, metadata) = decode(value).filter(|(kind, _)| !kind.is_empty()).unzip();
        let kind = kind.unwrap_or_else(|| resource.clone());
        Some(Object {
            kind,
            name,
            resource,
            metadata,
        })
    }

    /// Recognizes an object by its value, since an API server may use another `--etcd-prefix`.
    fn read_outside_registry(key: &[u8], value: &[u8]) -> Option<Object> {
        let (kind, metadata) = if value.starts_with(b"k8s:enc:") {
            ("encrypted".to_owned(), None)
        } else {
            // Every value of the API server starts in one of these ways, so other values need not be parsed.
            let starts = [&b"k8s\0"[..], br#"{"apiVersion":""#, br#"{"kind":""#];
            starts.iter().find(|start| value.starts_with(start))?;
            let (kind, metadata) = decode(value).filter(|(_, metadata)| !metadata.uid.is_empty())?;
            (kind, Some(metadata))
        };
        Some(Object {
            resource: format!("{}s", kind.to_lowercase()),
            kind,
            name: String::from_utf8_lossy(key).into_owned(),
            metadata,
        })
    }

    /// True if Kubernetes has begun to delete it.
    pub(crate) fn is_being_deleted(&self) -> bool {
        self.metadata
            .as_ref()
            .is_some_and(|metadata| metadata.is_being_deleted)
    }

    /// True if it decides who may do what.
    pub fn is_about_rights(&self) -> bool {
        RIGHTS.contains(&self.resource.as_str())
    }

    pub(crate) fn is_namespace(&self) -> bool {
        self.resource == "namespaces"
    }

    pub(crate) fn is_volume_claim(&self) -> bool {
        self.resource == "persistentvolumeclaims"
    }
}

/// The key of a namespace's own object.
pub(crate) fn namespace_key(name: &str) -> Vec<u8> {
    [REGISTRY, b"namespaces/", name.as_bytes()].concat()
}

/// True if the key is that of the namespace, or of an object in it.
pub(crate) fn belongs_to(key: &[u8], namespace: &str) -> bool {
    split(key).is_some_and(|(resource, name)| match name.strip_prefix(namespace.as_bytes()) {
        Some([]) => resource == b"namespaces",
        rest => rest.is_some_and(|rest| rest.starts_with(b"/")),
    })
}

/// The resource and the rest of a key. The resource has two parts for services, and where it begins with an API group.
fn split(key: &[u8]) -> Option<(&[u8], &[u8])> {
    let path = key.strip_prefix(REGISTRY)?;
    let mut slashes = (0..path.len()).filter(|offset| path[*offset] == b'/');
    let Some(first) = slashes.next() else {
        return Some((path, b""));
    };
    let has_two = path[..first] == *b"services" || path[..first].contains(&b'.');
    let end = slashes.next().filter(|_| has_two).unwrap_or(first);
    Some((&path[..end], &path[end + 1..]))
}

/// Puts changes of objects into stages. Those of one stage can be written in any order.
pub(crate) fn stages(changes: Vec<Change>) -> Vec<Vec<Change>> {
    let metadata = changes
        .iter()
        .filter_map(|change| change.object.as_ref()?.metadata.as_ref());
    let mut depths = Depths {
        owners: metadata
            .map(|metadata| (metadata.uid.as_str(), metadata.owners.as_slice()))
            .collect(),
        known: BTreeMap::new(),
    };
    let order: Vec<_> = changes.iter().map(|change| stage(change, &mut depths)).collect();
    let mut stages: BTreeMap<_, Vec<Change>> = BTreeMap::new();
    for (stage, change) in order.into_iter().zip(changes) {
        stages.entry(stage).or_default().push(change);
    }
    stages.into_values().collect()
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// A namespace that is being deleted would lose all that comes back, and a custom resource needs its definition.
    First,
    /// The number of owners above an object.
    Written(usize),
    /// Owners go first here too, or they would create again what they own.
    Deleted(usize),
    Last,
}

fn stage<'a>(change: &'a Change, depths: &mut Depths<'a>) -> Stage {
    let Some(object) = &change.object else {
        return Stage::First;
    };
    let depth = match &object.metadata {
        Some(metadata) => depths.of(&metadata.uid, MAX_DEPTH),
        None => usual_depth(&object.resource),
    };
    match change.verb() {
        Verb::Revert if object.is_namespace() => Stage::First,
        _ if object.is_namespace() => Stage::Last,
        Verb::Delete => Stage::Deleted(depth),
        _ if object.resource.ends_with("customresourcedefinitions") => Stage::First,
        Verb::Restore | Verb::Revert => Stage::Written(depth),
    }
}

/// The number of owners above each object, by its uid.
struct Depths<'a> {
    owners: BTreeMap<&'a str, &'a [String]>,
    known: BTreeMap<&'a str, usize>,
}

impl<'a> Depths<'a> {
    fn of(&mut self, uid: &'a str, levels_left: usize) -> usize {
        // An owner that is not known here may be among the encrypted objects, which come early.
        let Some(owners) = self.owners.get(uid).copied().filter(|_| levels_left > 0) else {
            return usual_depth("");
        };
        if let Some(depth) = self.known.get(uid) {
            return *depth;
        }
        // This ends a circle of owners.
        self.known.insert(uid, 0);
        let depth = owners
            .iter()
            .map(|owner| 1 + self.of(owner, levels_left - 1))
            .max()
            .unwrap_or(0);
        self.known.insert(uid, depth);
        depth
    }
}

/// A depth for an object whose owners cannot be read. Only the order counts.
fn usual_depth(resource: &str) -> usize {
    match resource {
        "deployments" | "statefulsets" | "daemonsets" | "cronjobs" | "services/specs" => MAX_DEPTH,
        "replicasets" | "jobs" | "controllerrevisions" => MAX_DEPTH + 1,
        "" => MAX_DEPTH + 3,
        _ => MAX_DEPTH + 2,
    }
}

/// The kind and the metadata of a value in protobuf or in JSON.
fn decode(value: &[u8]) -> Option<(String, Metadata)> {
    let Some(envelope) = value.strip_prefix(b"k8s\0") else {
        return decode_json(&serde_json::from_slice(value).ok()?);
    };
    let envelope = WireEnvelope::decode(envelope).ok()?;
    let wire = WireObject::decode(envelope.object.as_slice()).ok()?.metadata?;
    let metadata = Metadata {
        uid: wire.uid,
        owners: wire.owners.into_iter().map(|owner| owner.uid).collect(),
        is_being_deleted: wire.deletion_time.is_some(),
    };
    Some((envelope.kind?.kind, metadata))
}

fn decode_json(object: &Value) -> Option<(String, Metadata)> {
    let uid = |of: &Value| of["uid"].as_str().unwrap_or_default().to_owned();
    let json = &object["metadata"];
    let metadata = Metadata {
        uid: uid(json),
        owners: json["ownerReferences"]
            .as_array()
            .into_iter()
            .flatten()
            .map(uid)
            .collect(),
        is_being_deleted: json["deletionTimestamp"].is_string(),
    };
    Some((object["kind"].as_str()?.to_owned(), metadata))
}

/// `runtime.Unknown`. This and the next messages have only the fields that are used here.
#[derive(Clone, PartialEq, Message)]
struct WireEnvelope {
    #[prost(message, optional, tag = "1")]
    kind: Option<WireKind>,
    #[prost(bytes = "vec", tag = "2")]
    object: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct WireKind {
    #[prost(string, tag = "2")]
    kind: String,
}

#[derive(Clone, PartialEq, Message)]
struct WireObject {
    #[prost(message, optional, tag = "1")]
    metadata: Option<WireMetadata>,
}

#[derive(Clone, PartialEq, Message)]
struct WireMetadata {
    #[prost(string, tag = "5")]
    uid: String,
    #[prost(bytes = "vec", optional, tag = "9")]
    deletion_time: Option<Vec<u8>>,
    #[prost(message, repeated, tag = "13")]
    owners: Vec<WireOwner>,
}

#[derive(Clone, PartialEq, Message)]
struct WireOwner {
    #[prost(string, tag = "4")]
    uid: String,
}

const MAX_DEPTH: usize = 32;
const RIGHTS: [&str; 10] = [
    "clusterrolebindings",
    "clusterroles",
    "mutatingwebhookconfigurations",
    "rolebindings",
    "roles",
    "secrets",
    "serviceaccounts",
    "validatingadmissionpolicies",
    "validatingadmissionpolicybindings",
    "validatingwebhookconfigurations",
];

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_etcd_api::mvccpb::KeyValue;

    fn stored(kind: &str, uid: &str, owners: &[&str]) -> Vec<u8> {
        let owners = owners
            .iter()
            .map(|uid| WireOwner {
                uid: (*uid).to_owned(),
            })
            .collect();
        let metadata = Some(WireMetadata {
            uid: uid.to_owned(),
            deletion_time: None,
            owners,
        });
        let envelope = WireEnvelope {
            kind: Some(WireKind {
                kind: kind.to_owned(),
            }),
            object: WireObject { metadata }.encode_to_vec(),
        };
        [b"k8s\0".to_vec(), envelope.encode_to_vec()].concat()
    }

    /// The kinds of deleted objects, in the order in which they come back.
    fn order(objects: &[(&str, Vec<u8>)]) -> String {
        let change = |(path, value): &(&str, Vec<u8>)| {
            let key = bytes::Bytes::from(format!("/registry/{path}"));
            let then = KeyValue {
                value: value.clone().into(),
                ..KeyValue::default()
            };
            Change::new(&key, None, Some(then))
        };
        let kinds = |stage: Vec<Change>| {
            let kinds: Vec<_> = stage
                .into_iter()
                .map(|change| change.object.unwrap().kind)
                .collect();
            kinds.join("+")
        };
        let stages: Vec<_> = stages(objects.iter().map(change).collect())
            .into_iter()
            .map(kinds)
            .collect();
        stages.join(" ")
    }

    #[test]
    fn owners_come_before_what_they_own_and_the_namespace_last() {
        let custom = br#"{"kind":"Shop","metadata":{"uid":"c"}}"#.to_vec();
        let objects = [
            ("deployments/shop/web", stored("Deployment", "d", &["c"])),
            ("example.com/shops/shop/a", custom),
            ("namespaces/shop", stored("Namespace", "n", &[])),
            ("pods/shop/web-1", stored("Pod", "p", &["r"])),
            ("replicasets/shop/web", stored("ReplicaSet", "r", &["d"])),
            ("secrets/shop/key", b"k8s:enc:aescbc:v1:key1:...".to_vec()),
        ];
        assert_eq!(
            order(&objects),
            "Shop Deployment ReplicaSet Pod secrets Namespace"
        );
        let encrypted = objects.map(|(path, _)| (path, b"k8s:enc:".to_vec()));
        assert_eq!(
            order(&encrypted),
            "deployments replicasets example.com/shops+pods+secrets namespaces"
        );
        let circle = [
            ("a/x/a", stored("A", "a", &["b"])),
            ("b/x/b", stored("B", "b", &["a"])),
        ];
        assert_eq!(order(&circle), "B A");
    }

    #[test]
    fn objects_are_recognized_under_any_prefix() {
        let kind = |value: &[u8]| Some(Object::read(b"/tenant/pods/shop/a", value)?.kind);
        assert_eq!(kind(&stored("Pod", "p", &[])).unwrap(), "Pod");
        assert_eq!(
            kind(br#"{"apiVersion":"a/v1","kind":"Shop","metadata":{"uid":"c"}}"#).unwrap(),
            "Shop"
        );
        assert!(kind(b"k8s:enc:aescbc:v1:key1:...").is_some());
        assert_eq!(kind(br#"{"kind":"shoe"}"#), None);
        assert_eq!(kind(b"text"), None);
    }

    #[test]
    fn a_namespace_has_its_own_object_and_none_of_a_similar_name() {
        let belongs = |path: &str| belongs_to(format!("/registry/{path}").as_bytes(), "shop");
        for path in [
            "namespaces/shop",
            "pods/shop/a",
            "services/specs/shop/a",
            "example.com/carts/shop/a",
        ] {
            assert!(belongs(path), "{path}");
        }
        for path in [
            "namespaces/shop2",
            "pods/shop2/a",
            "pods/a/shop",
            "clusterroles/shop",
            "example.com/shop/a",
            "shop",
        ] {
            assert!(!belongs(path), "{path}");
        }
    }
}
