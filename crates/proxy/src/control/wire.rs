//! The encoding of the control protocol, which `docs/internals/formats/proxy.md` specifies.
//!
//! A frame's tag covers its direction and a nonce from each side, so a frame cannot be replayed or reflected. Nothing is
//! decoded before its tag is verified, and nothing is read beyond a frame, because a tunnel's data follows it.

use std::io;

use prost::{Message, Oneof};
use quorate_migration::directive::Directive;
use ring::hmac;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{Error, Inspection, Key, Report};

#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum Request {
    #[prost(message, tag = "1")]
    Report(()),
    #[prost(message, tag = "2")]
    Push(Directive),
    #[prost(message, tag = "3")]
    Inspect(()),
    #[prost(message, tag = "4")]
    ReadOld(()),
    #[prost(uint64, tag = "5")]
    WriteOld(u64),
    #[prost(uint32, tag = "6")]
    ProbeNew(u32),
}

#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum Response {
    #[prost(message, tag = "1")]
    Report(Report),
    #[prost(message, tag = "2")]
    Inspection(Inspection),
    #[prost(message, tag = "3")]
    Connected(()),
    #[prost(message, tag = "4")]
    WriterRefused(()),
    #[prost(string, tag = "5")]
    Failed(String),
}

#[derive(Message)]
struct RequestBody {
    #[prost(oneof = "Request", tags = "1, 2, 3, 4, 5, 6")]
    request: Option<Request>,
}

#[derive(Message)]
struct ResponseBody {
    #[prost(oneof = "Response", tags = "1, 2, 3, 4, 5")]
    response: Option<Response>,
}

#[derive(Clone, Copy)]
enum Direction {
    Request = 1,
    Response = 2,
}

/// Authenticates the frames of one connection.
pub(crate) struct Session {
    key: hmac::Key,
    /// Both greetings and the cluster ID.
    context: Vec<u8>,
}

struct Nonce([u8; 32]);

impl Session {
    pub(crate) async fn initiate(stream: &mut TcpStream, key: &Key) -> Result<Session, Error> {
        let own = Nonce::random()?;
        stream.write_all(&own.greeting()).await?;
        Ok(Session::new(key, &own, &read_greeting(stream).await?))
    }

    pub(crate) async fn accept(stream: &mut TcpStream, key: &Key) -> Result<Session, Error> {
        let own = Nonce::random()?;
        stream.write_all(&own.greeting()).await?;
        Ok(Session::new(key, &read_greeting(stream).await?, &own))
    }

    pub(crate) async fn send_request(
        &self,
        stream: &mut (impl AsyncWrite + Unpin),
        request: Request,
    ) -> Result<(), Error> {
        let body = RequestBody {
            request: Some(request),
        };
        Ok(stream.write_all(&self.frame(Direction::Request, &body)?).await?)
    }

    pub(crate) async fn send_response(
        &self,
        stream: &mut (impl AsyncWrite + Unpin),
        response: Response,
    ) -> Result<(), Error> {
        let body = ResponseBody {
            response: Some(response),
        };
        Ok(stream.write_all(&self.frame(Direction::Response, &body)?).await?)
    }

    pub(crate) async fn receive_request(
        &self,
        stream: &mut (impl AsyncRead + Unpin),
    ) -> Result<Request, Error> {
        let body: RequestBody = self.receive(Direction::Request, stream).await?;
        body.request.ok_or(Error::Malformed)
    }

    pub(crate) async fn receive_response(
        &self,
        stream: &mut (impl AsyncRead + Unpin),
    ) -> Result<Response, Error> {
        let body: ResponseBody = self.receive(Direction::Response, stream).await?;
        body.response.ok_or(Error::Malformed)
    }

    fn new(key: &Key, caller: &Nonce, proxy: &Nonce) -> Session {
        Session {
            key: hmac::Key::new(hmac::HMAC_SHA256, &key.secret.key),
            context: [
                caller.greeting(),
                proxy.greeting(),
                key.cluster_id.to_be_bytes().to_vec(),
            ]
            .concat(),
        }
    }

    fn frame(&self, direction: Direction, body: &impl Message) -> Result<Vec<u8>, Error> {
        let body = body.encode_to_vec();
        let length = u16::try_from(body.len()).map_err(|_| Error::Malformed)?;
        let tag = hmac::sign(&self.key, &self.signed_bytes(direction, &body));
        Ok([&length.to_be_bytes()[..], &body, tag.as_ref()].concat())
    }

    async fn receive<M: Message + Default>(
        &self,
        direction: Direction,
        stream: &mut (impl AsyncRead + Unpin),
    ) -> Result<M, Error> {
        let length = usize::from(stream.read_u16().await?);
        let mut frame = vec![0; length + TAG_BYTES];
        stream.read_exact(&mut frame).await?;
        let (body, tag) = frame.split_at(length);
        hmac::verify(&self.key, &self.signed_bytes(direction, body), tag).map_err(|_| Error::WrongKey)?;
        M::decode(body).map_err(|_| Error::Malformed)
    }

    fn signed_bytes(&self, direction: Direction, body: &[u8]) -> Vec<u8> {
        [&self.context[..], &[direction as u8], body].concat()
    }
}

impl Nonce {
    fn random() -> io::Result<Nonce> {
        let mut bytes = [0; 32];
        getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
        Ok(Nonce(bytes))
    }

    fn greeting(&self) -> Vec<u8> {
        [PREAMBLE, &[VERSION], &self.0].concat()
    }
}

async fn read_greeting(stream: &mut (impl AsyncRead + Unpin)) -> Result<Nonce, Error> {
    let mut preamble = [0; PREAMBLE.len()];
    // etcd answers the preamble with an error message, or just closes the connection.
    if stream.read_exact(&mut preamble).await.is_err() || preamble != PREAMBLE {
        return Err(Error::NotAProxy);
    }
    let version = stream.read_u8().await?;
    if version != VERSION {
        return Err(Error::Version(version));
    }
    let mut nonce = [0; 32];
    stream.read_exact(&mut nonce).await?;
    Ok(Nonce(nonce))
}

/// Runs the parsers on arbitrary input. The bodies are also decoded directly, because a fuzzer cannot forge a tag.
pub(crate) async fn fuzz(mut input: &[u8]) {
    let _ = RequestBody::decode(input);
    let _ = ResponseBody::decode(input);
    if let Ok(nonce) = read_greeting(&mut input).await {
        let _ = Session::new(&Key::default(), &nonce, &nonce)
            .receive_request(&mut input)
            .await;
    }
}

/// Neither TLS nor HTTP starts with a zero byte. The line break makes an HTTP server reject it without waiting for more.
pub(crate) const PREAMBLE: &[u8] = b"\0quorate-proxy\n";
/// The answer to a caller with another key. It is an empty frame with an invalid tag, so it reveals nothing.
pub(crate) const REJECTION: &[u8] = &[0; 2 + TAG_BYTES];
const VERSION: u8 = 1;
const TAG_BYTES: usize = 32;

#[cfg(test)]
mod tests {
    use quorate_migration::ProxySecret;

    use super::*;

    fn session(cluster_id: u64, caller: u8, proxy: u8) -> Session {
        let key = Key {
            cluster_id,
            secret: ProxySecret { key: vec![7; 32] },
        };
        Session::new(&key, &Nonce([caller; 32]), &Nonce([proxy; 32]))
    }

    #[tokio::test]
    async fn exchange_matches_the_golden_file() {
        let directive = Directive {
            epoch: 5,
            ..Directive::default()
        };
        let report = Report {
            name: "a".to_owned(),
            address: "a:2379".to_owned(),
            directive: directive.clone(),
            ..Report::default()
        };
        let mut bytes = [Nonce([1; 32]).greeting(), Nonce([2; 32]).greeting()].concat();
        let session = session(9, 1, 2);
        session
            .send_request(&mut bytes, Request::Push(directive))
            .await
            .unwrap();
        session
            .send_response(&mut bytes, Response::Report(report))
            .await
            .unwrap();
        assert_eq!(bytes, include_bytes!("../../tests/golden/control-v1"));
    }

    #[tokio::test]
    async fn frame_is_valid_only_unchanged_in_its_session_and_direction() {
        let own = session(9, 1, 2);
        let mut frame = Vec::new();
        own.send_request(&mut frame, Request::WriteOld(5)).await.unwrap();
        assert_eq!(
            own.receive_request(&mut &frame[..]).await.unwrap(),
            Request::WriteOld(5)
        );
        assert!(matches!(
            own.receive_response(&mut &frame[..]).await,
            Err(Error::WrongKey)
        ));
        for other in [session(8, 1, 2), session(9, 3, 2), session(9, 1, 3)] {
            assert!(matches!(
                other.receive_request(&mut &frame[..]).await,
                Err(Error::WrongKey)
            ));
        }
        for index in 0..frame.len() {
            let mut changed = frame.clone();
            changed[index] ^= 1;
            assert!(own.receive_request(&mut &changed[..]).await.is_err());
        }
    }
}
