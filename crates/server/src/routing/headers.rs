//! The search for a header of a call.

use http::{HeaderMap, HeaderValue};

/// The first value of the header with this name, which must be in lower case.
///
/// A call has few headers, so comparing all names is quicker than parsing one.
pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a HeaderValue> {
    headers.get(headers.keys().find(|key| key.as_str() == name)?)
}
