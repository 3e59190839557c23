//! The errors of decoding a value, and of checking that it survives a serde round trip.

use super::in_field;

/// The reason why bytes cannot be decoded. The message is a sentence without its period.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The bytes are not MessagePack, are nested too deeply, or do not match the type. Contains the decoder's message.
    #[error("{0}")]
    Malformed(String),
    /// More bytes follow the value.
    #[error(
        "unexpected bytes after the encoded value: the data was written by a different type of state \
         machine, such as one with sessions"
    )]
    TrailingBytes,
    /// Decoding would drop the content of this field.
    #[error("the data contains the field `{0}`, which this application version does not recognize")]
    UnknownField(String),
}

/// The reason why a value is not read back as it was written. `field` is a path, and is empty for the value itself.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RoundTripError {
    #[error(transparent)]
    Serialize(#[from] rmp_serde::encode::Error),
    #[error(
        "`{type_name}` cannot be deserialized{} ({cause}). The usual cause is `#[serde(tag)]`, `untagged` or \
         `flatten` around a type such as an IP address; remove the attribute",
        in_field(.field)
    )]
    Deserialize {
        type_name: &'static str,
        field: String,
        cause: DecodeError,
    },
    #[error(
        "`{type_name}` differs{} after a serde round trip. `Some(None)`, `Some(())` and `Some(Null)` deserialize as \
         `None`, and an untagged enum deserializes as its first matching variant; use a tagged enum to \
         keep such values distinct",
        in_field(.field)
    )]
    Changed { type_name: &'static str, field: String },
}
