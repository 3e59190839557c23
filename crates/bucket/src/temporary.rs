//! Recognizes the responses of S3, GCS and Azure after which the same request may succeed.
//!
//! The status alone is not enough: throttling, conflicts and interrupted uploads also come with 400, 403 and 409, and
//! a batch deletion reports its errors inside a successful response.

/// True for timeouts, throttling and server errors.
pub(crate) fn is_temporary_status(status: u16) -> bool {
    matches!(status, 408 | 429 | 499..)
}

/// True if the service's error code means that the request should be retried.
pub(crate) fn is_temporary_code(code: &str) -> bool {
    // S3 passes on the errors of its key service with a prefix.
    let code = code.trim_start_matches("KMS.").trim_end_matches("Exception");
    code.contains("Throttl")
        || code.starts_with("SlowDown")
        || CODES.iter().any(|known| known.eq_ignore_ascii_case(code))
}

/// The codes of temporary errors, apart from the many variants of throttling.
pub(crate) const CODES: &[&str] = &[
    // Rate limits.
    "BandwidthLimitExceeded",
    "LimitExceeded",
    "RateLimitExceeded",
    "RequestLimitExceeded",
    "ServerBusy",
    "TooManyRequests",
    "UserRateLimitExceeded",
    // Concurrent operations.
    "ConditionalRequestConflict",
    "OperationAborted",
    "PriorRequestNotComplete",
    // Requests that were delayed, truncated or corrupted in transit.
    "BadDigest",
    "ConnectionClosedByRequester",
    "Crc64Mismatch",
    "IncompleteBody",
    "Md5Mismatch",
    "OperationTimedOut",
    "RequestTimeout",
    "XAmzContentSHA256Mismatch",
    // Failures of the service, or of a service that it depends on.
    "BackendError",
    "DependencyTimeout",
    "IDPCommunicationError",
    "InternalError",
    "InternalFailure",
    "KeyUnavailable",
    "KMSInternal",
    "ServiceUnavailable",
    // The DNS records of a new bucket are still being updated.
    "Redirect",
    "TemporaryRedirect",
];
