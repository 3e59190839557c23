//! The few records of ZooKeeper's protocol that the workloads need. Numbers are big-endian; frames, texts and
//! buffers begin with their length.

use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};

pub(crate) struct Request {
    opcode: i32,
    body: Vec<u8>,
}

impl Request {
    /// Creates a persistent node that anyone may use.
    pub(crate) fn create(path: &[u8], data: &[u8]) -> Self {
        let (acl_entries, all_permissions, flags) = (1, 31, 0);
        let request = Self::new(CREATE).buffer(path).buffer(data).int(acl_entries);
        request
            .int(all_permissions)
            .buffer(b"world")
            .buffer(b"anyone")
            .int(flags)
    }

    pub(crate) fn get_data(path: &[u8]) -> Self {
        let no_watch = [0];
        Self::new(GET_DATA).buffer(path).raw(&no_watch)
    }

    pub(crate) fn set_data(path: &[u8], data: &[u8], version: i32) -> Self {
        Self::new(SET_DATA).buffer(path).buffer(data).int(version)
    }

    pub(crate) fn sync(path: &[u8]) -> Self {
        Self::new(SYNC).buffer(path)
    }

    /// A transaction. Each part has a header of its opcode, a flag that marks the end, and an error code.
    pub(crate) fn multi(parts: impl Iterator<Item = Self>) -> Self {
        let add = |multi: Self, part: Self| multi.int(part.opcode).raw(&[0]).int(-1).raw(&part.body);
        parts.fold(Self::new(MULTI), add).int(-1).raw(&[1]).int(-1)
    }

    pub(crate) fn write(&self, xid: i32, out: &mut BytesMut) {
        out.put_i32(8 + length(&self.body));
        out.put_i32(xid);
        out.put_i32(self.opcode);
        out.put_slice(&self.body);
    }

    fn new(opcode: i32) -> Self {
        Self {
            opcode,
            body: Vec::with_capacity(512),
        }
    }

    fn int(self, number: i32) -> Self {
        self.raw(&number.to_be_bytes())
    }

    fn buffer(self, bytes: &[u8]) -> Self {
        self.int(length(bytes)).raw(bytes)
    }

    fn raw(mut self, bytes: &[u8]) -> Self {
        self.body.extend_from_slice(bytes);
        self
    }
}

/// The frame that asks for a new session.
pub(crate) fn connect() -> Vec<u8> {
    let (protocol, last_zxid, timeout_ms, session, password, read_only) =
        (0, [0; 8], 30_000, [0; 8], [0; 16], [0]);
    let record = Request::new(0).int(protocol).raw(&last_zxid).int(timeout_ms);
    let record = record.raw(&session).buffer(&password).raw(&read_only);
    Request::new(0).buffer(&record.body).body
}

/// Takes the first frame from `input`, if it is complete.
pub(crate) fn frame(input: &mut BytesMut) -> Option<Bytes> {
    let end = 4 + u32::from_be_bytes(*input.first_chunk()?) as usize;
    (input.len() >= end).then(|| input.split_to(end).freeze().slice(4..))
}

/// The body of the reply to request `xid`.
pub(crate) fn reply(mut frame: Bytes, xid: i32) -> Result<Bytes, String> {
    if frame.try_get_i32().map_err(truncated)? != xid {
        return Err("a reply came out of order".to_owned());
    }
    let _zxid = frame.try_get_i64().map_err(truncated)?;
    check(frame.try_get_i32().map_err(truncated)?).map(|()| frame)
}

/// The first error code in the reply to a transaction, or 0. If one part fails, all have the opcode -1.
pub(crate) fn multi_error(mut body: Bytes) -> Result<i32, String> {
    while body.try_get_i32().map_err(truncated)? == -1 {
        let _rest_of_header = body.try_get_uint(5).map_err(truncated)?;
        match body.try_get_i32().map_err(truncated)? {
            0 => {}
            code => return Ok(code),
        }
    }
    Ok(0)
}

pub(crate) fn check(code: i32) -> Result<(), String> {
    match code {
        0 => Ok(()),
        NO_NODE => Err("a node is missing: run `fill` first".to_owned()),
        BAD_VERSION => Err("a node has changed: `fill` a new --prefix first".to_owned()),
        _ => Err(format!("ZooKeeper's error {code}")),
    }
}

fn truncated(_: TryGetError) -> String {
    "a reply is too short".to_owned()
}

fn length(bytes: &[u8]) -> i32 {
    // The server refuses anything near this size.
    i32::try_from(bytes.len()).unwrap_or(i32::MAX / 2)
}

const CREATE: i32 = 1;
const GET_DATA: i32 = 4;
const SET_DATA: i32 = 5;
const SYNC: i32 = 9;
const MULTI: i32 = 14;
const NO_NODE: i32 = -101;
const BAD_VERSION: i32 = -103;
pub(crate) const NODE_EXISTS: i32 = -110;
pub(crate) const ANY_VERSION: i32 = -1;
