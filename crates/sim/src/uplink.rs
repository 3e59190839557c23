//! The link by which all bytes leave a machine, while its bandwidth is small.
//!
//! - Each stream keeps its order, as a TCP connection does: a large frame delays everything behind it.
//! - The streams that have something to send share the bandwidth evenly, in slices.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

/// The frames `F` that wait for one machine's link, by their stream `S`.
#[derive(Debug)]
pub(crate) struct Uplink<S, F> {
    /// Each frame with the number of its bytes that are still to be sent. No stream is empty.
    streams: BTreeMap<S, VecDeque<(u64, F)>>,
    /// The stream of the last slice.
    last: Option<S>,
}

/// Some bytes of one frame.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Slice<S, F> {
    pub(crate) stream: S,
    pub(crate) bytes: u64,
    /// The frame, if these are its last bytes.
    pub(crate) frame: Option<F>,
}

impl<S: Copy + Ord, F> Uplink<S, F> {
    /// Adds a frame of this size to the end of a stream.
    pub(crate) fn push(&mut self, stream: S, bytes: u64, frame: F) {
        self.streams.entry(stream).or_default().push_back((bytes, frame));
    }

    /// Takes up to `most` bytes from the stream whose turn it is.
    pub(crate) fn next_slice(&mut self, most: u64) -> Option<Slice<S, F>> {
        let after = self.last.map_or(Bound::Unbounded, Bound::Excluded);
        let later = self.streams.range((after, Bound::Unbounded)).next();
        let stream = *later.or(self.streams.first_key_value())?.0;
        self.last = Some(stream);
        let frames = self.streams.get_mut(&stream)?;
        let (left, _) = frames.front_mut()?;
        let bytes = most.min(*left);
        *left -= bytes;
        let is_whole = *left == 0;
        let frame = is_whole
            .then(|| frames.pop_front())
            .flatten()
            .map(|(_, frame)| frame);
        if frames.is_empty() {
            self.streams.remove(&stream);
        }
        Some(Slice { stream, bytes, frame })
    }
}

impl<S, F> Default for Uplink<S, F> {
    fn default() -> Self {
        Self {
            streams: BTreeMap::new(),
            last: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_frame_delays_its_own_stream_and_shares_with_the_others() {
        let mut uplink = Uplink::default();
        uplink.push(1, 25, "large");
        uplink.push(1, 1, "behind");
        uplink.push(2, 1, "beside");
        let slices = std::iter::from_fn(|| uplink.next_slice(10));
        let sent: Vec<_> = slices.map(|slice| (slice.bytes, slice.frame)).collect();
        let expected = [
            (10, None),
            (1, Some("beside")),
            (10, None),
            (5, Some("large")),
            (1, Some("behind")),
        ];
        assert_eq!(sent, expected);
    }
}
