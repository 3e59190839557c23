//! Splits a body that consists of consecutive JSON objects, as it arrives.

use bytes::{Buf, Bytes, BytesMut};
use thiserror::Error;
use tonic::Status;

/// The objects in one body. Each byte is inspected once.
pub struct JsonObjects {
    unread: BytesMut,
    /// The number of unread bytes that have been inspected.
    seen: usize,
    /// The number of brackets open at that position.
    depth: usize,
    state: ScanState,
    max_bytes: usize,
}

/// The syntactic position of the next byte.
#[derive(Clone, Copy)]
enum ScanState {
    Plain,
    Text,
    /// Inside a string, after a backslash.
    Escape,
}

/// The reason why a body is not a sequence of objects.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum DocumentsError {
    /// Something other than an object begins.
    #[error("quorate: each message in a request stream must be a JSON object")]
    NoObject,
    /// An object exceeds the size limit.
    #[error("quorate: a message in the request stream exceeds the limit of {0} bytes")]
    TooLong(usize),
    /// The body ends inside an object.
    #[error("quorate: the request body ends with an incomplete JSON object")]
    Unfinished,
}

impl From<DocumentsError> for Status {
    fn from(error: DocumentsError) -> Status {
        Status::invalid_argument(error.to_string())
    }
}

impl JsonObjects {
    /// Creates a splitter for objects of at most `max_bytes`.
    pub fn new(max_bytes: usize) -> JsonObjects {
        JsonObjects {
            unread: BytesMut::new(),
            seen: 0,
            depth: 0,
            state: ScanState::Plain,
            max_bytes,
        }
    }

    /// Appends the next part of the body.
    pub fn push(&mut self, piece: &[u8]) {
        self.unread.extend_from_slice(piece);
    }

    /// Returns the next complete object; `None` if more of the body is needed. Only brackets and strings are
    /// checked here, not whether the object is valid JSON.
    pub fn next_object(&mut self) -> Result<Option<Bytes>, DocumentsError> {
        if self.depth == 0 {
            self.skip_space();
            if self.unread.first().is_some_and(|&first| first != b'{') {
                return Err(DocumentsError::NoObject);
            }
        }
        while let Some(&byte) = self.unread.get(self.seen) {
            self.seen += 1;
            if self.seen > self.max_bytes {
                return Err(DocumentsError::TooLong(self.max_bytes));
            }
            self.look_at(byte);
            if self.depth == 0 {
                let object = self.unread.split_to(self.seen);
                self.seen = 0;
                return Ok(Some(object.freeze()));
            }
        }
        Ok(None)
    }

    /// True if no part of another object has arrived.
    pub fn is_between(&self) -> bool {
        self.unread.is_empty()
    }

    /// Checks that the body may end here.
    pub fn end(&mut self) -> Result<(), DocumentsError> {
        self.skip_space();
        match self.unread.is_empty() {
            true => Ok(()),
            false => Err(DocumentsError::Unfinished),
        }
    }

    fn skip_space(&mut self) {
        let space = self.unread.iter().take_while(|byte| byte.is_ascii_whitespace());
        if self.depth == 0 {
            self.unread.advance(space.count());
        }
    }

    fn look_at(&mut self, byte: u8) {
        self.state = match (self.state, byte) {
            (ScanState::Plain, b'"') | (ScanState::Escape, _) => ScanState::Text,
            (ScanState::Text, b'\\') => ScanState::Escape,
            (ScanState::Text, b'"') => ScanState::Plain,
            (ScanState::Plain, b'{' | b'[') => {
                self.depth += 1;
                ScanState::Plain
            }
            (ScanState::Plain, b'}' | b']') => {
                // Never below 0: `next` begins at an opening bracket, and ends the object at depth 0.
                self.depth -= 1;
                ScanState::Plain
            }
            (state, _) => state,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The objects in a body that arrives in parts of this size.
    fn cut(body: &str, piece: usize) -> Result<Vec<String>, DocumentsError> {
        let mut documents = JsonObjects::new(64);
        let mut found = Vec::new();
        for piece in body.as_bytes().chunks(piece) {
            documents.push(piece);
            while let Some(object) = documents.next_object()? {
                found.push(String::from_utf8(object.to_vec()).unwrap());
            }
        }
        documents.end()?;
        Ok(found)
    }

    #[test]
    fn objects_are_cut_wherever_the_pieces_end() {
        let objects = [r#"{}"#, r#"{"a":[{"b":"}"}]}"#, r#"{"\"{":"\\"}"#, "{\"é\":\n1}"];
        for separator in ["", "\n", " \r\n\t"] {
            let body = objects.join(separator) + separator;
            for piece in 1..=body.len() {
                assert_eq!(cut(&body, piece).unwrap(), objects, "{body:?} by {piece}");
            }
        }
    }

    #[test]
    fn what_is_no_sequence_of_objects_is_refused() {
        use DocumentsError::*;
        let long = format!(r#"{{"a":"{}"}}"#, "x".repeat(100));
        for piece in [1, 7, 1000] {
            for body in ["[]", "}", "1", r#""{}""#, "{},{}", "\u{feff}{}"] {
                assert_eq!(cut(body, piece), Err(NoObject), "{body}");
            }
            for body in ["{", r#"{"}"#, r#"{"\"}"#, "{[}"] {
                assert_eq!(cut(body, piece), Err(Unfinished), "{body}");
            }
            assert_eq!(cut(&long, piece), Err(TooLong(64)));
        }
    }

    #[test]
    fn an_object_may_be_as_long_as_is_said_and_no_longer() {
        let object = |length: usize| format!(r#"{{"a":"{}"}}"#, "x".repeat(length - 8));
        for piece in [1, 7, 1000] {
            assert_eq!(cut(&object(64), piece).unwrap(), [object(64)]);
            assert_eq!(cut(&object(65), piece), Err(DocumentsError::TooLong(64)));
        }
    }

    #[test]
    fn brackets_that_do_not_match_are_left_to_the_reader() {
        assert_eq!(cut("{]{}", 1).unwrap(), ["{]", "{}"]);
    }
}
