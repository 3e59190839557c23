//! Classifies storage errors, and gives each a message that tells the operator what to do.
//!
//! A *permanent* error needs operator action: it aborts a restore, and raises a health warning immediately. A
//! *transient* error is retried first. `object_store` exposes most HTTP details only as text, so they are parsed here.
//!
//! That text includes the request URL and the response body, either of which can contain a token or a signature. Only
//! the status, the service's error code and the operating system's error are copied from it.

use std::error::Error as _;
use std::io;
use std::time::Duration;

use object_store::Error;
use quorate_archive::BucketError;

use crate::location::{Cloud, Location, LocationKind};
use crate::temporary::{CODES, is_temporary_code, is_temporary_status};

pub(crate) fn permanent(problem: String) -> BucketError {
    BucketError {
        problem,
        is_lasting: true,
    }
}

pub(crate) fn transient(problem: String) -> BucketError {
    BucketError {
        problem,
        is_lasting: false,
    }
}

/// The error of a client that cannot be built, or cannot build its requests.
pub(crate) fn of_settings(location: &Location, cloud: Cloud) -> BucketError {
    permanent(format!(
        "the environment variables for {location} are missing or invalid: check {} and any referenced files",
        cloud.credentials()
    ))
}

pub(crate) fn of_timeout(location: &Location, timeout: Duration) -> BucketError {
    let advice = match location.kind {
        LocationKind::Folder(_) => "the backup file system",
        LocationKind::Bucket(..) => "the storage service, network connectivity and credentials",
    };
    transient(format!(
        "request to {location} timed out after {} s: check {advice}",
        timeout.as_secs()
    ))
}

pub(crate) fn of_folder(location: &Location, error: &io::Error) -> BucketError {
    use io::ErrorKind::{
        NotADirectory, NotFound, PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull,
    };
    let kind = error.kind();
    if kind == NotFound {
        permanent(format!(
            "the backup directory {location} does not exist or no longer contains the backup: check the \
             path, then create the directory or mount its volume"
        ))
    } else if kind == NotADirectory {
        permanent(format!(
            "{location} is not a directory: specify a directory as the backup location"
        ))
    } else if matches!(kind, StorageFull | QuotaExceeded) {
        permanent(format!(
            "the disk containing {location} is full: enlarge it or delete unrelated files, but do not \
             delete backup files, because they depend on each other"
        ))
    } else {
        BucketError {
            problem: format!("{location}: {error}; check the backup directory's permissions and file system"),
            is_lasting: matches!(kind, PermissionDenied | ReadOnlyFilesystem),
        }
    }
}

pub(crate) fn of_call(location: &Location, error: &Error) -> BucketError {
    let causes = || std::iter::successors(error.source(), |&cause| cause.source());
    let system = causes()
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .last();
    match (&location.kind, system) {
        (LocationKind::Folder(_), Some(system)) => of_folder(location, system),
        // The texts about a directory have nothing but paths.
        (LocationKind::Folder(_), None) => transient(format!("{location}: {error}")),
        (LocationKind::Bucket(cloud, _), system) => {
            let text = causes().fold(error.to_string(), |text, cause| format!("{text}\n{cause}"));
            of_request(location, *cloud, &text, system)
        }
    }
}

/// True if the service's code in this error asks for a retry.
pub(crate) fn has_temporary_code(error: &Error) -> bool {
    code_of(&error.to_string()).is_some_and(is_temporary_code)
}

fn of_request(location: &Location, cloud: Cloud, text: &str, system: Option<&io::Error>) -> BucketError {
    // For one key of a batch deletion, Azure gives a status in place of a code.
    let status = status_after("status code: ", text).or_else(|| status_after("(code: ", text));
    let code = code_of(text);

    // Without credentials in the environment, the client requests them from the instance metadata service.
    let is_metadata_request = text.contains("//169.254.") || text.contains("//metadata.google.internal");
    if is_metadata_request {
        return of_metadata_service(location, cloud, status);
    }

    let has_temporary_status = status.is_some_and(is_temporary_status);
    // A known cause gets its specific advice below, even if the status is temporary.
    let is_unexplained_outage = has_temporary_status && code.and_then(cause_of).is_none();
    if code.is_some_and(is_temporary_code) || is_unexplained_outage {
        let answer = status.map_or("a temporary error".to_owned(), |status| {
            format!("HTTP status {status}")
        });
        let code_suffix = code.map(|code| format!(" ({code})")).unwrap_or_default();
        return transient(format!(
            "{location} returned {answer}{code_suffix}: check the health of the storage service"
        ));
    }

    let mut error = of_failure(location, cloud, text, system);
    // For example, a quota on the request rate comes with status 429.
    if has_temporary_status {
        error.is_lasting = false;
    }
    error
}

/// Classifies a failed request for credentials.
fn of_metadata_service(location: &Location, cloud: Cloud, status: Option<u16>) -> BucketError {
    if let Some(status) = status
        && is_temporary_status(status)
    {
        return transient(format!(
            "cannot get credentials for {location}: the instance metadata service returned HTTP status {status}"
        ));
    }

    // The service may be restarting when a token is renewed in the middle of a restore. On Azure, it returns 404 or
    // 410 during an update.
    let is_temporary = matches!(status, None | Some(404 | 410));
    BucketError {
        problem: format!("no credentials found for {location}: set {}", cloud.credentials()),
        is_lasting: !is_temporary,
    }
}

/// The error code that identifies the cause, where the service's own code would lead to the wrong advice.
fn effective_code(text: &str) -> Option<&str> {
    if text.contains("Request date header too") {
        // Azure reports clock skew only in the message.
        Some(SKEWED)
    } else if text.contains("failed to authenticate") {
        // Azure's emulator reports a wrong key only in the message.
        None
    } else {
        code_of(text)
    }
}

/// Finds the cause of a failure that is not just a busy service.
fn of_failure(location: &Location, cloud: Cloud, text: &str, system: Option<&io::Error>) -> BucketError {
    let credentials = cloud.credentials();
    let endpoint = cloud.endpoint();
    let status = status_after("status code: ", text);
    let code = code_of(text);
    let code_suffix = code.map(|code| format!(" ({code})")).unwrap_or_default();

    if let Some(cause) = effective_code(text).and_then(cause_of) {
        return permanent(format!(
            "{location} rejected the request{code_suffix} because {cause}"
        ));
    }
    match (status, system) {
        _ if text.contains("status code: 407") || text.contains("proxy authentication required") => {
            permanent(format!(
                "the proxy used to reach {location} requires authentication: add credentials to \
                 HTTPS_PROXY, or add the storage service's host to NO_PROXY"
            ))
        }
        _ if text.contains("CaUsedAsEndEntity") => permanent(format!(
            "the TLS certificate for {location} is a CA certificate and cannot be used as a server \
             certificate: reissue it with CA:FALSE"
        )),
        _ if text.contains("UnknownIssuer") => permanent(format!(
            "the TLS certificate for {location} is signed by an unknown CA: set SSL_CERT_FILE to a \
             readable PEM file containing the CA certificate"
        )),
        _ if text.contains("invalid peer certificate") => permanent(format!(
            "the TLS certificate for {location} is for another host, expired or not yet valid: check it, \
             the clock, and {endpoint}"
        )),
        (None, _) if text.contains("(code: ") => permanent(format!(
            "{location} rejected a request to delete objects{code_suffix}: grant delete permission to the \
             credentials, and check the bucket's object locks and policies"
        )),
        (Some(401 | 403), _) => permanent(format!(
            "access to {location} was denied{code_suffix}: check {credentials}, and grant list, read, create \
             and delete permissions"
        )),
        (Some(404), _) => permanent(format!(
            "the bucket for {location} does not exist{code_suffix}: create the bucket or correct the backup URL"
        )),
        (Some(status), _) if code.is_some_and(|code| !WRONG_ENDPOINT.contains(&code)) => permanent(format!(
            "{location} returned HTTP status {status}{code_suffix}: look up the error code in the storage \
             service's documentation"
        )),
        (Some(status), _) => permanent(format!(
            "{location} returned HTTP status {status}{code_suffix}: check {endpoint}"
        )),
        (None, _) if text.contains("redirect") => permanent(format!(
            "the bucket for {location} is in a different region: check {endpoint}"
        )),
        (None, Some(system)) => transient(format!(
            "{location} is unreachable ({system}): check network connectivity, and check {endpoint}"
        )),
        (None, None) => transient(format!(
            "{location} did not return a valid response: check the storage service, and check {endpoint}"
        )),
    }
}

fn status_after(label: &str, text: &str) -> Option<u16> {
    text.split_once(label)?.1.get(..3)?.parse().ok()
}

fn cause_of(code: &str) -> Option<&'static str> {
    let (_, cause) = CAUSES.iter().find(|(words, _)| code.contains(words))?;
    Some(cause)
}

/// The service's code for an error.
fn code_of(text: &str) -> Option<&str> {
    let between = |(before, after)| Some(text.rsplit_once(before)?.1.split_once(after)?.0);
    // The second form is that of one key in a deletion of many, whose status is 200.
    let code = [("<Code>", "</Code>"), ("(code: ", ")")]
        .into_iter()
        .find_map(between);
    let is_word = |code: &&str| {
        code.len() < 50
            && code
                .bytes()
                .all(|byte| byte.is_ascii_alphabetic() || byte == b'.')
    };
    // Text with digits could be a secret, unless it is a known code.
    code.filter(|code| is_word(code) || CODES.contains(code))
}

/// Parts of the clouds' codes for errors, each with its cause and its remedy.
const CAUSES: [(&str, &str); 14] = [
    (SKEWED, "the local system clock is skewed: synchronize the clock"),
    (
        "AccountProblem",
        "there is a problem with the cloud account: check its billing status",
    ),
    (
        "SecurityPolicy",
        "an organization security policy denies access: update the policy",
    ),
    (
        "ExpiredToken",
        "the temporary credentials have expired: restart with new credentials, or use an identity whose \
         credentials are refreshed automatically",
    ),
    (
        "InvalidToken",
        "the session token is invalid: check AWS_SESSION_TOKEN",
    ),
    (
        "KMS.",
        "the bucket's KMS key is unavailable: enable the key and grant the credentials permission to use it",
    ),
    (
        "KeyVault",
        "the storage account's Key Vault key is unavailable: enable the key and grant the account \
         permission to use it",
    ),
    (
        "AccountIsDisabled",
        "the storage account is disabled: check the subscription",
    ),
    (
        "AuthorizationFailure",
        "the storage account's firewall blocks this host: allow access from this host's network",
    ),
    ("InvalidObjectState", COLD),
    ("BlobArchived", COLD),
    ("Immutable", LOCKED),
    ("RetentionPolicyNotMet", LOCKED),
    (
        "Quota",
        "the storage quota is exceeded: increase the quota or shorten the backup retention",
    ),
];
const SKEWED: &str = "RequestTimeTooSkewed";
const COLD: &str = "backup objects are in cold storage: restore them to an online storage class, and \
    remove the lifecycle rule that archives them";
const LOCKED: &str = "a bucket retention policy locks the objects: set the backup retention longer than \
    the policy's retention period";
/// The codes for a request that has gone to another region or service.
const WRONG_ENDPOINT: [&str; 4] = [
    "AuthorizationHeaderMalformed",
    "PermanentRedirect",
    "IllegalLocationConstraintException",
    "InvalidUri",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_errors_are_retried_whatever_their_status() {
        let location = "s3://b/f".parse().unwrap();
        for (text, is_lasting) in [
            ("status code: 400 <Code>KMS.ThrottlingException</Code>", false),
            ("status code: 400 <Code>Md5Mismatch</Code>", false),
            ("status code: 400 <Code>IDPCommunicationError</Code>", false),
            ("status code: 409 <Code>OperationAborted</Code>", false),
            ("status code: 429 <Code>QuotaExceeded</Code>", false),
            ("status code: 500 <Code>KeyVaultInternalError</Code>", false),
            ("failed for key a (code: ServiceUnavailable)", false),
            ("failed for key a (code: 503)", false),
            ("//metadata.google.internal status code: 503", false),
            ("//metadata.google.internal status code: 403", true),
            ("status code: 400 <Code>KMS.DisabledException</Code>", true),
            ("status code: 403 <Code>QuotaExceeded</Code>", true),
            ("failed for key a (code: AccessDenied)", true),
            ("failed for key a (code: 409)", true),
        ] {
            let error = of_request(&location, Cloud::S3, text, None);
            assert_eq!(error.is_lasting, is_lasting, "{text}: {error}");
        }
    }

    #[test]
    fn throttled_credential_service_is_named() {
        let location = "s3://b/f".parse().unwrap();
        let text = "//metadata.google.internal status code: 429";
        let error = of_request(&location, Cloud::S3, text, None);
        assert!(error.problem.contains("metadata service"), "{error}");
    }

    #[test]
    fn errors_reveal_only_the_status_and_the_error_code() {
        let location = "s3://b/f".parse().unwrap();
        let request =
            "Error performing PUT https://host/b?sig=secret in 3ms - Server returned non-2xx status code:";
        for (response, expected, is_lasting) in [
            (
                "403 Forbidden: <Code>SignatureDoesNotMatch</Code>secret",
                "was denied (SignatureDoesNotMatch)",
                true,
            ),
            ("403 Forbidden: <Code>a secret</Code>", "was denied:", true),
            (
                "403 Forbidden: <Code>RequestTimeTooSkewed</Code>",
                "clock is skewed",
                true,
            ),
            ("404 Not Found: <Code>NoSuchBucket</Code>", "does not exist", true),
            ("503 Service Unavailable: secret", "status 503", false),
            ("secret", "did not return a valid response", false),
        ] {
            let error = of_request(&location, Cloud::S3, &format!("{request} {response}"), None);
            assert!(
                error.problem.contains(expected) && !error.problem.contains("secret"),
                "{error}"
            );
            assert_eq!(error.is_lasting, is_lasting, "{error}");
        }
    }
}
