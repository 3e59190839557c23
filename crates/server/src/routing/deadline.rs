//! Deadlines of calls. A client states its timeout in the header `grpc-timeout`, and the server gives up the
//! call after that time.

use std::time::Duration;

use http::HeaderMap;
use tonic::Status;

use crate::routing::headers::header;
use crate::routing::request_router::ResponseFuture;

/// The timeout in the headers of a request; `None` if the client set none.
///
/// # Errors
/// If the header `grpc-timeout` is malformed.
pub(crate) fn timeout(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = header(headers, "grpc-timeout") else {
        return Ok(None);
    };
    let text = value.to_str().unwrap_or_default();
    let malformed = || Status::internal(format!("malformed grpc-timeout: {text:?}"));
    parse(text).map(Some).ok_or_else(malformed)
}

/// Runs a call, and answers `DeadlineExceeded` if it takes longer than the client's timeout.
pub(crate) fn within(timeout: Duration, call: ResponseFuture) -> ResponseFuture {
    Box::pin(async move {
        let answered = tokio::time::timeout(timeout, call).await;
        answered
            .unwrap_or_else(|_elapsed| Ok(Status::deadline_exceeded("context deadline exceeded").into_http()))
    })
}

/// Parses at most eight digits and a unit, as the protocol of gRPC over HTTP/2 defines.
fn parse(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let is_number = (1..=8).contains(&digits.len()) && digits.bytes().all(|digit| digit.is_ascii_digit());
    let count: u64 = digits.parse().ok().filter(|_| is_number)?;
    match unit {
        "H" => Some(Duration::from_secs(count * 3600)),
        "M" => Some(Duration::from_secs(count * 60)),
        "S" => Some(Duration::from_secs(count)),
        "m" => Some(Duration::from_millis(count)),
        "u" => Some(Duration::from_micros(count)),
        "n" => Some(Duration::from_nanos(count)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_a_short_number_and_a_unit() {
        for (text, millis) in [
            ("99999999H", 359_999_996_400_000),
            ("2M", 120_000),
            ("3S", 3000),
            ("500m", 500),
            ("7000u", 7),
            ("0n", 0),
        ] {
            assert_eq!(parse(text), Some(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "S", "5", "-1S", "+1S", "1.5S", "5s", "123456789S", "5é"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
