//! Translation between JSON and protobuf with the same mapping as etcd's grpc-gateway.
//!
//! - Fields are written with their names from the .proto files. Zero values are omitted, 64-bit numbers are
//!   written as strings, bytes in base64, and enums by name.
//! - Fields are accepted under these names and in camel case, and numbers also as strings. Unknown fields are
//!   ignored, because a newer client may send them. Unknown enum values are refused, because they would
//!   otherwise turn into the default value, which the client cannot have meant.

use bytes::Bytes;
use prost_reflect::{DynamicMessage, MessageDescriptor, SerializeOptions};
use serde_json::Serializer;
use thiserror::Error;
use tonic::Status;

/// A message type, with its translation to and from JSON.
pub struct MessageType(MessageDescriptor);

/// The reason why a message could not be translated.
#[derive(Debug, Error)]
pub enum JsonError {
    /// The text is not valid JSON.
    #[error("quorate: the request is not valid JSON: {0}")]
    NotJson(serde_json::Error),
    /// The JSON does not describe a message of this type.
    #[error("quorate: the request is not a valid {message}: {}", without_values(problem))]
    NotTheMessage {
        /// The name of the type.
        message: String,
        /// The error of the parser.
        problem: serde_json::Error,
    },
    /// A number is too large to be represented exactly.
    #[error("quorate: {field}: {number} is out of range")]
    OutOfRange {
        /// The name of the field.
        field: String,
        /// The number as it was written.
        number: String,
    },
    /// A response could not be written, which would be a bug.
    #[error("quorate: cannot encode the response as JSON: {0}")]
    Unwritable(String),
}

/// The text of an error without the value that caused it, which may be a password in the wrong field.
fn without_values(problem: &serde_json::Error) -> String {
    let text = problem.to_string();
    let Some(quoted) = text.find(['"', '`']) else {
        return text;
    };
    let expected = text.rfind(", expected").map_or("", |start| &text[start..]);
    format!("{}{expected}", text[..quoted].trim_end())
}

impl From<JsonError> for Status {
    fn from(error: JsonError) -> Status {
        match error {
            JsonError::Unwritable(_) => Status::internal(error.to_string()),
            JsonError::NotJson(_) | JsonError::NotTheMessage { .. } | JsonError::OutOfRange { .. } => {
                Status::invalid_argument(error.to_string())
            }
        }
    }
}

impl MessageType {
    /// Creates the translation of a message type.
    pub(crate) fn of(message: MessageDescriptor) -> MessageType {
        MessageType(message)
    }

    /// The description of the type.
    pub(crate) fn descriptor(&self) -> &MessageDescriptor {
        &self.0
    }

    /// Parses JSON into a message and encodes it as protobuf. Empty text counts as an empty message.
    pub fn read(&self, json: &[u8]) -> Result<Bytes, JsonError> {
        if json.trim_ascii().is_empty() {
            return Ok(Bytes::new());
        }
        crate::encode::encode(&self.0, json).map(Bytes::from)
    }

    /// Appends an encoded message to `json`.
    pub fn write(&self, message: Bytes, json: &mut Vec<u8>) -> Result<(), JsonError> {
        let message = DynamicMessage::decode(self.0.clone(), message);
        let message = message.map_err(|error| JsonError::Unwritable(error.to_string()))?;
        let options = SerializeOptions::new()
            .use_proto_field_name(true)
            .stringify_64_bit_integers(true)
            .skip_default_fields(true)
            .use_enum_numbers(false);
        let written = message.serialize_with_options(&mut Serializer::new(json), &options);
        written.map_err(|error| JsonError::Unwritable(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use prost_reflect::DescriptorPool;
    use quorate_etcd_api::DESCRIPTOR_SET;
    use quorate_etcd_api::etcdserverpb::*;
    use quorate_etcd_api::mvccpb::{Event, KeyValue, event::EventType};

    /// The message of this name in the package `etcdserverpb`.
    fn shape(name: &str) -> MessageType {
        let pool = DescriptorPool::decode(DESCRIPTOR_SET).unwrap();
        MessageType::of(pool.get_message_by_name(&format!("etcdserverpb.{name}")).unwrap())
    }

    fn read<T: Message + Default>(name: &str, json: &str) -> T {
        let bytes = shape(name)
            .read(json.as_bytes())
            .unwrap_or_else(|error| panic!("{json}: {error}"));
        T::decode(bytes).unwrap()
    }

    fn refused(name: &str, json: &str) -> String {
        let error = shape(name).read(json.as_bytes()).expect_err(json);
        let status = Status::from(error);
        assert_eq!(status.code(), tonic::Code::InvalidArgument);
        status.message().to_owned()
    }

    fn written(name: &str, message: &impl Message) -> String {
        let mut json = Vec::new();
        shape(name)
            .write(message.encode_to_vec().into(), &mut json)
            .unwrap();
        String::from_utf8(json).unwrap()
    }

    #[test]
    fn fields_are_read_by_both_of_their_names() {
        let expected = RangeRequest {
            key: "a".into(),
            range_end: "b".into(),
            limit: 3,
            sort_order: range_request::SortOrder::Descend.into(),
            keys_only: true,
            ..Default::default()
        };
        for json in [
            r#"{"key":"YQ==","range_end":"Yg==","limit":"3","sort_order":"DESCEND","keys_only":true}"#,
            r#"{"key":"YQ","rangeEnd":"Yg","limit":3,"sortOrder":2,"keysOnly":true,"revision":null}"#,
        ] {
            assert_eq!(read::<RangeRequest>("RangeRequest", json), expected, "{json}");
        }
        let grant: LeaseGrantRequest = read("LeaseGrantRequest", r#"{"TTL":"5","ID":-1}"#);
        assert_eq!((grant.ttl, grant.id), (5, -1));
    }

    #[test]
    fn base64_is_read_in_both_alphabets() {
        for json in [r#"{"key":"+/8="}"#, r#"{"key":"-_8="}"#, r#"{"key":"-_8"}"#] {
            let put: PutRequest = read("PutRequest", json);
            assert_eq!(put.key, [0xfb, 0xff].as_slice(), "{json}");
        }
    }

    #[test]
    fn nothing_is_an_empty_message_and_unknown_fields_are_ignored() {
        for json in ["", " \n", "{}", r#"{"new":{"key":"?"}}"#] {
            assert_eq!(read::<PutRequest>("PutRequest", json), PutRequest::default());
        }
        let json = r#"{"success":[{"request_put":{"key":"YQ==","new":[1]},"new":1}]}"#;
        let txn: TxnRequest = read("TxnRequest", json);
        let op = txn.success.into_iter().next().unwrap().request.unwrap();
        assert!(matches!(op, request_op::Request::RequestPut(put) if put.key == "a"));
    }

    #[test]
    fn what_would_be_read_as_something_else_is_refused() {
        let cases = [
            ("PutRequest", r#"{"key":"?"}"#, "base64"),
            ("PutRequest", r#"{"key":1}"#, "base64"),
            ("PutRequest", r#"{"key":"YQ=="} {}"#, "not valid JSON"),
            ("PutRequest", r#"{"key":"YQ==""#, "not valid JSON"),
            ("PutRequest", "[]", "not a valid PutRequest"),
            ("PutRequest", r#"{"lease":"x"}"#, "not a valid PutRequest"),
            ("PutRequest", r#"{"lease":1.5}"#, "integer"),
            (
                "AuthenticateRequest",
                r#""secret""#,
                "AuthenticateRequest: invalid type: string, expected a map",
            ),
            ("PutRequest", r#"{"lease":99999999999999999999}"#, "out of range"),
            ("RangeRequest", r#"{"sort_order":"DOWN"}"#, "DOWN"),
            ("TxnRequest", r#"{"compare":[{"result":"SAME"}]}"#, "SAME"),
            ("TxnRequest", r#"{"compare":[{"version":1,"lease":2}]}"#, "oneof"),
        ];
        for (name, json, part) in cases {
            let message = refused(name, json);
            assert!(message.contains(part), "{json}: {message}");
        }
        let deep = format!("{}1", r#"{"success":[{"request_txn":"#.repeat(1000));
        assert!(refused("TxnRequest", &deep).contains("recursion limit"));
    }

    #[test]
    fn only_lists_of_messages_can_be_long() {
        let list = |element: &str| vec![element; 2000].join(",");
        let txn: TxnRequest = read(
            "TxnRequest",
            &format!(r#"{{"new":[{0}],"success":[{0}]}}"#, list("{}")),
        );
        assert_eq!(txn.success.len(), 2000);
        let urls = format!(r#"{{"peerURLs":[{}]}}"#, list(r#""""#));
        assert!(refused("MemberAddRequest", &urls).contains("at most 1024 elements"));
        assert!(refused("PutRequest", r#"{"key":[[]]}"#).contains("invalid type: sequence"));
    }

    #[test]
    fn answers_look_as_etcds_do() {
        let response = WatchResponse {
            header: Some(ResponseHeader {
                cluster_id: u64::MAX,
                revision: 7,
                ..Default::default()
            }),
            watch_id: 0,
            events: vec![Event {
                r#type: EventType::Delete.into(),
                kv: Some(KeyValue {
                    key: vec![0xfb, 0xff].into(),
                    mod_revision: 7,
                    ..Default::default()
                }),
                prev_kv: None,
            }],
            ..Default::default()
        };
        assert_eq!(
            written("WatchResponse", &response),
            concat!(
                r#"{"header":{"cluster_id":"18446744073709551615","revision":"7"},"#,
                r#""events":[{"type":"DELETE","kv":{"key":"+/8=","mod_revision":"7"}}]}"#
            )
        );
        let hash = HashResponse {
            header: None,
            hash: 9,
        };
        assert_eq!(written("HashResponse", &hash), r#"{"hash":9}"#);
        assert_eq!(written("PutResponse", &PutResponse::default()), "{}");
        let members = MemberListResponse {
            members: vec![Member {
                client_ur_ls: vec!["http://a".to_owned()],
                is_learner: true,
                ..Default::default()
            }],
            ..Default::default()
        };
        assert_eq!(
            written("MemberListResponse", &members),
            r#"{"members":[{"clientURLs":["http://a"],"isLearner":true}]}"#
        );
    }
}
