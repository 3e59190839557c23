//! The first request of an HTTP/2 connection, read before the HTTP library reads it.
//!
//! While a member is not ready, gRPC clients must not get an answer to their preface, but probes want their
//! page. gRPC calls are POST requests (of gRPC's clients, many send none before the server has answered), and
//! pages are requested with GET. So the method tells the two apart.

use super::authority::{FRAME_HEADER, HEADERS, block_of, method_is_post, payload_length};

/// The search for the first request in the bytes that a client sends.
#[derive(Debug)]
pub(super) struct FirstRequest {
    /// The position of the next frame; `None` once the first request was found.
    next: Option<usize>,
}

impl FirstRequest {
    /// The search in a connection whose frames begin at this position.
    pub(super) fn after(preface: usize) -> FirstRequest {
        FirstRequest { next: Some(preface) }
    }

    /// Continues with all bytes that the client has sent so far. Returns true if they complete the head of the
    /// first request, and it is not a POST request.
    pub(super) fn is_for_page(&mut self, sent: &[u8]) -> bool {
        while let Some(at) = self.next {
            let Some(head) = sent.get(at..at + FRAME_HEADER) else {
                return false;
            };
            let length = payload_length(head);
            let end = at + FRAME_HEADER + length;
            // An empty HEADERS frame breaks the protocol, and `block_of` needs at least one byte.
            if head[3] != HEADERS || length == 0 {
                self.next = Some(end);
                continue;
            }
            let Some(frame) = sent.get(at..end) else {
                return false;
            };
            // Only the first request counts: a client that begins with a call has to wait.
            self.next = None;
            return method_is_post(&frame[block_of(frame)]) == Some(false);
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];

    /// A HEADERS frame with this block.
    fn request(block: &[u8]) -> Vec<u8> {
        let length = u8::try_from(block.len()).unwrap();
        [&[0, 0, length, 1, 5, 0, 0, 0, 1], block].concat()
    }

    /// True if these frames begin with a request for a page. They arrive byte by byte.
    fn is_for_page(frames: &[Vec<u8>]) -> bool {
        let (sent, mut first) = (frames.concat(), FirstRequest::after(0));
        (0..=sent.len()).any(|length| first.is_for_page(&sent[..length]))
    }

    #[test]
    fn the_method_of_the_first_request_counts() {
        let settings = SETTINGS.to_vec();
        // Scheme, path and method: from the table of RFC 7541, or a literal as for HEAD.
        let (get, post) = (request(&[0x86, 0x84, 0x82]), request(&[0x86, 0x84, 0x83]));
        let head = request(&[0x42, 4, b'H', b'E', b'A', b'D', 0x86, 0x84]);
        assert!(is_for_page(&[settings.clone(), get.clone()]));
        assert!(is_for_page(&[settings.clone(), head]));
        assert!(!is_for_page(&[settings.clone(), post, get]));
        assert!(!is_for_page(&[settings]));
    }

    #[test]
    fn frames_that_make_no_sense_are_no_request_for_a_page() {
        assert!(!is_for_page(&[request(&[])]));
        assert!(!is_for_page(&[request(&[0xff, 0xff, 0xff])]));
        assert!(!is_for_page(&[vec![0xff; 100]]));
    }
}
