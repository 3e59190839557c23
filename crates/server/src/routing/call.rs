//! One call from its first byte to its last: its metrics, its part in the traffic, and its share of the budget.
//!
//! - A unary call ends when its response is ready, a stream when its body ends. If the client goes away
//!   before that, the call counts as cancelled.
//! - Messages and their bytes are counted as they pass, without the five-byte prefix of each message.
//! - A large request is read only once its memory is reserved.
//! - Slow unary calls are logged with their method, client, first key, duration and size, but never with values.

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderMap, Request, Response};
use http_body::{Body as HttpBody, Frame, SizeHint};
use parking_lot::Mutex;
use quorate_kv::{Caller, UserName};
use tonic::body::Body;
use tonic::{Code, Status};

use crate::budget::{Charge, Share};
use crate::connection::security::ClientName;
use crate::routing::headers::header;
use crate::routing::rpc::{Kind, Method, code_label};
use crate::usage::{Client, CountedCall, KeyStart, Operation, Trouble};

/// A call that has not been answered yet. If it is dropped, the call counts as cancelled.
pub(crate) struct Call(Option<Arc<State>>);

struct State {
    method: Arc<Method>,
    begun: Instant,
    request_bytes: AtomicU64,
    admission: Charge,
    certificate: Option<ClientName>,
    user: OnceLock<UserName>,
    request: Mutex<HeldRequest>,
}

/// What a call keeps of its request until the response is ready.
#[derive(Default)]
struct HeldRequest {
    /// The first bytes of the message, if the call has only one.
    start: Option<Bytes>,
    /// The memory of a large message.
    charge: Option<Charge>,
}

impl Call {
    /// Counts the start of a call with this request.
    pub(crate) fn begin(method: &Arc<Method>, request: &Request<Body>, admission: Charge) -> Call {
        method.count_started(request.headers());
        Call(Some(Arc::new(State {
            method: Arc::clone(method),
            begun: Instant::now(),
            request_bytes: AtomicU64::new(0),
            admission,
            certificate: request.extensions().get().cloned(),
            user: OnceLock::new(),
            request: Mutex::default(),
        })))
    }

    /// Wraps the request so that its messages are counted as they are read. Those above `max_bytes` will be refused.
    pub(crate) fn receive(&self, mut request: Request<Body>, max_bytes: usize) -> Request<Body> {
        let Some(state) = self.0.clone() else {
            // Cannot happen: only the end of a call takes its state.
            return request;
        };
        let messages = Messages::default();
        let reserved = request.extensions_mut().remove();
        request.map(|body| {
            Body::new(RequestBody {
                body,
                messages,
                max_bytes,
                reserved,
                waiting: None,
                state,
            })
        })
    }

    /// Wraps the response so that its messages are counted as they are written.
    pub(crate) fn respond(mut self, response: Response<Body>) -> Response<Body> {
        let Some(state) = self.0.take() else {
            return response;
        };
        // A refused call has no body, so its status is already in the headers.
        let ending = match (status_of(response.headers()), state.method.kind) {
            (Some(code), _) => Some(state.end(code, Some(response.headers()))),
            (None, Kind::Unary) => Some(state.end(Code::Ok, None)),
            (None, Kind::ServerStream | Kind::BidiStream) => None,
        };
        response.map(|body| {
            Body::new(ResponseBody {
                body,
                messages: Messages::default(),
                bytes: 0,
                ending,
                state,
            })
        })
    }

    /// The slot for the name of the caller, which is known only later.
    pub(crate) fn user_slot(&self) -> Option<UserSlot> {
        self.0.clone().map(UserSlot)
    }
}

/// An extension of a request, by which the check of the caller tells the call who that is.
#[derive(Clone)]
pub(crate) struct UserSlot(Arc<State>);

impl UserSlot {
    pub(crate) fn fill(self, caller: &Caller) {
        if let Caller::User(credentials) = caller {
            self.0.user.get_or_init(|| credentials.user.clone());
        }
    }
}

/// An extension of a request whose message is in memory already, with its charge in [`Share::Requests`].
/// A call that needs such a charge takes it over, so that the message does not wait uncounted for another.
#[derive(Clone)]
pub(crate) struct Reserved(pub(crate) Arc<Charge>);

impl Drop for Call {
    fn drop(&mut self) {
        if let Some(state) = self.0.take() {
            state.report(&state.end(Code::Cancelled, None), 0);
        }
    }
}

impl State {
    /// Counts the end of the call. `headers` have its error, unless its client has gone.
    fn end(&self, code: Code, headers: Option<&HeaderMap>) -> Ending {
        let (took, method) = (self.begun.elapsed(), &self.method);
        method.count_handled(code, took);
        let HeldRequest { start, .. } = std::mem::take(&mut *self.request.lock());
        let message = start.as_deref().unwrap_or_default();
        let (operation, key) = method.form.examine(message);
        let is_slow = method.kind == Kind::Unary && method.is_slow(took);
        // Clients end streams, and waits for a lock, by cancelling them.
        let may_cancel = || method.kind != Kind::Unary || method.waits_for_others();
        let has_failed = code != Code::Ok && !(code == Code::Cancelled && may_cancel());
        let error = || match headers.and_then(Status::from_header_map) {
            Some(status) => status.message().to_owned(),
            None => "request canceled by the client".to_owned(),
        };
        Ending {
            operation,
            key: KeyStart::of(key.unwrap_or_default()),
            trouble: (is_slow || has_failed).then(|| {
                Box::new(TroubledCall {
                    code,
                    took,
                    is_slow,
                    keys: method.form.keys(message),
                    error: has_failed.then(error),
                })
            }),
        }
    }

    /// Adds the call to the member's traffic, once the size of its response is known.
    fn report(&self, ending: &Ending, response_bytes: u64) {
        let client = Client {
            address: self.admission.account().address(),
            user: self.user.get().map(UserName::as_str),
            certificate: self.certificate.as_ref().map(ClientName::as_str),
        };
        let (method, request_bytes) = (&self.method, self.request_bytes.load(Ordering::Relaxed));
        method.traffic.count(&CountedCall {
            client,
            operation: ending.operation,
            key: &ending.key,
            bytes: request_bytes + response_bytes,
        });
        let Some(trouble) = &ending.trouble else {
            return;
        };
        let (code, took, key) = (code_label(trouble.code), trouble.took, trouble.keys.as_deref());
        method.traffic.note_trouble(&Trouble {
            client,
            method: method.name,
            key,
            error: trouble.error.as_deref().map(|error| (code, error)),
            is_slow: trouble.is_slow,
            took,
            response_bytes,
        });
        if trouble.is_slow && method.may_warn(Instant::now()) {
            let (expected, method, client) = (method.warn_after(), method.path(), client.address);
            tracing::warn!(
                %method, key, %client, ?took, ?expected, code, request_bytes, response_bytes, "request took too long"
            );
        }
    }

    /// Reserves the memory of a message of this length.
    fn reserve(
        &self,
        length: usize,
        reserved: Option<Reserved>,
    ) -> BoxFuture<'static, Result<Charge, Status>> {
        let account = Arc::clone(self.admission.account());
        match self.method.cost() {
            (Share::Streams, _) => Box::pin(std::future::ready(
                account.reserve_or_refuse(Share::Streams, length),
            )),
            // The message, and the command that is made of it.
            (_, _) => {
                if let Some(mut charge) = reserved.and_then(|reserved| Arc::into_inner(reserved.0)) {
                    charge.resize(2 * length);
                    return Box::pin(std::future::ready(Ok(charge)));
                }
                let early_bytes = length.min(account.budget().stream_window());
                Box::pin(account.reserve_request(2 * length, early_bytes))
            }
        }
    }
}

/// The gRPC status in the trailers, or in the headers of a response without a body.
pub(crate) fn status_of(headers: &HeaderMap) -> Option<Code> {
    let status = header(headers, "grpc-status")?;
    Some(Code::from_bytes(status.as_bytes()))
}

/// What is kept of a call that has ended, until its response has been written or its client has gone.
struct Ending {
    operation: Operation,
    key: KeyStart,
    trouble: Option<Box<TroubledCall>>,
}

/// A call that was slow or has failed.
struct TroubledCall {
    code: Code,
    took: Duration,
    is_slow: bool,
    keys: Option<String>,
    error: Option<String>,
}

struct RequestBody {
    body: Body,
    messages: Messages,
    max_bytes: usize,
    reserved: Option<Reserved>,
    /// The first bytes of a large message, and the wait for its memory.
    waiting: Option<(Bytes, BoxFuture<'static, Result<Charge, Status>>)>,
    state: Arc<State>,
}

impl RequestBody {
    /// Counts bytes that have arrived. Returns the length of the large message that begins in them, if one does.
    fn arrive(&mut self, data: &Bytes) -> Option<usize> {
        let (state, passed) = (&self.state, self.messages.pass(data));
        let before = state.request_bytes.fetch_add(passed.bytes, Ordering::Relaxed);
        state.method.count_received(passed);
        state.admission.account().note_read(data.len());
        let mut request = state.request.lock();
        if before == 0 && state.method.kind != Kind::BidiStream && passed.messages <= 1 {
            // The prefix may have come in a piece of its own. A compressed message has no fields that could be found.
            let message_bytes = usize::try_from(passed.bytes).unwrap_or(0);
            request.start = Some(data.slice(data.len() - message_bytes..));
        }
        if passed.messages > 0 {
            // The message before has been dealt with.
            request.charge = None;
        }
        if let Some(charge) = &mut request.charge {
            charge.set_owed(self.messages.left);
        }
        let is_large = |length: &usize| (SMALL_REQUEST..=self.max_bytes).contains(length);
        (passed.messages > 0)
            .then_some(self.messages.last_length)
            .filter(is_large)
    }
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.waiting.is_none() {
            let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
            let data = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
            // A charge that is not taken over must end here: a range may wait for the same share.
            let reserved = self.reserved.take();
            match data.and_then(|data| Some((self.arrive(data)?, data.clone()))) {
                Some((length, data)) => self.waiting = Some((data, self.state.reserve(length, reserved))),
                None => return Poll::Ready(frame),
            }
        }
        let (_, reserving) = self.waiting.as_mut().expect("it has just been set");
        let reserved = ready!(reserving.as_mut().poll(context));
        let data = self.waiting.take().map(|(data, _)| Ok(Frame::data(data)));
        let mut charge = reserved?;
        charge.set_owed(self.messages.left);
        self.state.request.lock().charge = Some(charge);
        Poll::Ready(data)
    }

    fn is_end_stream(&self) -> bool {
        self.waiting.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

struct ResponseBody {
    body: Body,
    messages: Messages,
    bytes: u64,
    /// `None` while a stream goes on.
    ending: Option<Ending>,
    state: Arc<State>,
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame {
            if let Some(data) = frame.data_ref() {
                let passed = self.messages.pass(data);
                self.bytes += passed.bytes;
                self.state.method.count_sent(passed);
            } else if self.ending.is_none()
                && let Some(code) = frame.trailers_ref().and_then(status_of)
            {
                self.ending = Some(self.state.end(code, frame.trailers_ref()));
            }
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        let state = &self.state;
        let ending = self
            .ending
            .get_or_insert_with(|| state.end(Code::Cancelled, None));
        state.report(ending, self.bytes);
    }
}

/// Finds the boundaries of messages in a body that arrives in pieces. Each message has a prefix of five
/// bytes, of which the last four are its length.
#[derive(Default)]
struct Messages {
    /// The number of prefix bytes read so far.
    prefix: usize,
    /// The length read from the prefix so far.
    length: u32,
    /// The length of the last message whose prefix is complete.
    last_length: usize,
    /// The number of bytes of the current message still to come.
    left: usize,
}

/// The contents of one piece of a body.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MessageCount {
    /// The number of messages that begin in it.
    pub(crate) messages: u64,
    /// The number of bytes that belong to messages.
    pub(crate) bytes: u64,
}

impl Messages {
    fn pass(&mut self, mut piece: &[u8]) -> MessageCount {
        let mut passed = MessageCount::default();
        while !piece.is_empty() {
            if self.left > 0 {
                let taken = self.left.min(piece.len());
                self.left -= taken;
                passed.bytes += taken as u64;
                piece = &piece[taken..];
                continue;
            }
            // The first prefix byte is the compression flag. Four more shifts move it out of the 32 bits.
            self.length = self.length << 8 | u32::from(piece[0]);
            self.prefix += 1;
            piece = &piece[1..];
            if self.prefix == PREFIX {
                self.prefix = 0;
                self.left = self.length as usize;
                self.last_length = self.left;
                passed.messages += 1;
            }
        }
        passed
    }
}

/// The bytes before each message: a flag for compression, and the length.
pub(crate) const PREFIX: usize = 5;
/// A shorter message is part of the cost of its call.
pub(crate) const SMALL_REQUEST: usize = 1 << 10;

#[cfg(test)]
mod tests {
    use std::fmt::{self, Write};

    use http_body_util::{BodyExt, Full};
    use parking_lot::Mutex;
    use prometheus_client::registry::Registry;
    use tracing::field::Field;
    use tracing::span::{Attributes, Id, Record};
    use tracing::{Event, Metadata, Subscriber};

    use super::*;
    use crate::budget::Budget;
    use crate::routing::rpc::Methods;

    /// Keeps the logged events.
    #[derive(Clone, Default)]
    struct Log(Arc<Mutex<String>>);

    impl Subscriber for Log {
        fn enabled(&self, _: &Metadata<'_>) -> bool {
            true
        }
        fn new_span(&self, _: &Attributes<'_>) -> Id {
            Id::from_u64(1)
        }
        fn record(&self, _: &Id, _: &Record<'_>) {}
        fn record_follows_from(&self, _: &Id, _: &Id) {}
        fn event(&self, event: &Event<'_>) {
            event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
                write!(self.0.lock(), "{field}={value:?};").unwrap();
            });
        }
        fn enter(&self, _: &Id) {}
        fn exit(&self, _: &Id) {}
    }

    fn message(bytes: &'static [u8]) -> Body {
        let length = u32::try_from(bytes.len()).unwrap().to_be_bytes();
        let body = [&[0], length.as_slice(), bytes].concat();
        Body::new(Full::new(Bytes::from(body)))
    }

    /// The log output for a call that is answered at once.
    async fn logged(path: &str, warn_after: Duration) -> String {
        let log = Log::default();
        let methods = Methods::new(&mut Registry::default(), warn_after);
        let _until_the_end = tracing::subscriber::set_default(log.clone());
        let connected = Budget::for_tests(1024)
            .connect(([10, 0, 0, 1], 7).into())
            .unwrap();
        let admission = connected.account().admit_call(Share::Calls, 1).unwrap();
        let request = Request::new(message(b"\x0a\x01k\x12\x06secret"));
        let call = Call::begin(methods.find(path).unwrap(), &request, admission);
        let request = call.receive(request, usize::MAX);
        request.into_body().collect().await.unwrap();
        let response = call.respond(Response::new(message(b"another")));
        response.into_body().collect().await.unwrap();
        log.0.lock().clone()
    }

    #[tokio::test]
    async fn a_slow_call_is_logged_with_its_key_and_without_values() {
        let line = logged("/etcdserverpb.KV/Put", Duration::ZERO).await;
        for part in [
            "message=request took too long;",
            "method=/etcdserverpb.KV/Put;",
            "expected=0ns;",
            "code=\"OK\";",
            "request_bytes=11;",
            "key=\"k\";",
            "client=10.0.0.1:7;",
            "response_bytes=7;",
        ] {
            assert!(line.contains(part), "{part} is missing in {line}");
        }
        assert!(!line.contains("secret") && !line.contains("another"), "{line}");
        assert_eq!(logged("/etcdserverpb.KV/Put", Duration::MAX).await, "");
        // What waits by design is not slow, nor is a stream.
        assert_eq!(logged("/v3lockpb.Lock/Lock", Duration::ZERO).await, "");
        assert_eq!(logged("/etcdserverpb.Watch/Watch", Duration::ZERO).await, "");
    }

    #[test]
    fn messages_are_found_however_the_body_is_cut() {
        let mut body = Vec::new();
        for length in [3_u32, 0, 300] {
            body.push(1);
            body.extend(length.to_be_bytes());
            body.extend(vec![0xff; length as usize]);
        }
        for size in 1..=body.len() {
            let mut messages = Messages::default();
            let mut sum = MessageCount::default();
            for piece in body.chunks(size) {
                let passed = messages.pass(piece);
                sum.messages += passed.messages;
                sum.bytes += passed.bytes;
            }
            let expected = MessageCount {
                messages: 3,
                bytes: 303,
            };
            assert_eq!(sum, expected, "in pieces of {size}");
        }
    }
}
