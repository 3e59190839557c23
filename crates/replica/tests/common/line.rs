//! The test's end of a connection to a node's port for peers.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use bytes::BytesMut;
use quorate::NodeId;
use quorate_node::codec::frame::{self, ClusterId, MAX_BODY_BYTES};
use quorate_node::codec::{Frame, Hello, Incarnation, Inquiry, StreamKind};

use super::TIMEOUT;

/// A connection that carries frames.
pub(crate) struct Line<S = TcpStream> {
    pub(crate) stream: S,
    inbound: BytesMut,
}

impl Line {
    pub(crate) fn dial(address: &str) -> Self {
        Self::on(TcpStream::connect(address).unwrap())
    }

    pub(crate) fn on(stream: TcpStream) -> Self {
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self::over(stream)
    }
}

impl<S: Read + Write> Line<S> {
    pub(crate) fn over(stream: S) -> Self {
        let inbound = BytesMut::new();
        Self { stream, inbound }
    }

    pub(crate) fn say(&mut self, frame: &Frame) {
        self.try_say(frame).unwrap();
    }

    pub(crate) fn try_say(&mut self, frame: &Frame) -> io::Result<()> {
        self.stream.write_all(&encoded(frame))?;
        self.stream.flush()
    }

    /// The next frame, or `None` if the node has closed the connection.
    pub(crate) fn hear(&mut self) -> Option<Frame> {
        loop {
            match frame::decode(&mut self.inbound, MAX_BODY_BYTES).unwrap() {
                // The node sends these when a frame is slow in arriving.
                Some(Frame::Receipt { .. }) => continue,
                Some(frame) => return Some(frame),
                None => {}
            }
            let mut buffer = [0; 1024];
            match self.stream.read(&mut buffer) {
                // A reset is a close with bytes of ours left unread.
                Ok(0) | Err(_) => return None,
                Ok(length) => self.inbound.extend_from_slice(&buffer[..length]),
            }
        }
    }

    /// Sends a frame that must be refused, and returns the reason.
    #[track_caller]
    pub(crate) fn refusal_of(&mut self, frame: &Frame) -> String {
        self.say(frame);
        match self.hear() {
            Some(Frame::Refusal(refusal)) => refusal.reason,
            other => panic!("no refusal of {frame:?}: {other:?}"),
        }
    }
}

pub(crate) fn encoded(frame: &Frame) -> BytesMut {
    let mut bytes = BytesMut::new();
    frame::encode(frame, &mut bytes);
    bytes
}

/// The handshake of node 2 with node 1, from another data directory.
pub(crate) fn hello() -> Hello {
    Hello {
        release: Some(quorate_node::codec::Release::OWN),
        cluster: ClusterId(1),
        from: NodeId(2),
        to: NodeId(1),
        incarnation: Incarnation(2),
        stream: StreamKind::Messages,
        start: None,
        origin: quorate_node::codec::Origin::Unrecorded,
    }
}

/// The question of a node that has no address.
pub(crate) fn inquiry() -> Frame {
    Frame::Inquiry(Inquiry {
        rival: None,
        claimants: Vec::new(),
        address: String::new(),
        provenance: Vec::new(),
        sender: String::new(),
    })
}
