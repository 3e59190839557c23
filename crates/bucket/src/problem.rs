//! Turns the errors of `object_store` into one sentence that says what to do.
//!
//! Their texts have the URL of the request and the body of the response, and either can hold a token or a signature. So
//! only the status, the service's code for the error, and the operating system's error are taken from them.

use std::error::Error as _;
use std::io;
use std::time::Duration;

use object_store::Error;
use quorate_archive::BucketError;

use crate::location::{Cloud, Location, Place};

pub(crate) fn lasting(problem: String) -> BucketError {
    BucketError {
        problem,
        is_lasting: true,
    }
}

pub(crate) fn passing(problem: String) -> BucketError {
    BucketError {
        problem,
        is_lasting: false,
    }
}

/// The error of a client that cannot be built, or cannot build its requests.
pub(crate) fn of_settings(location: &Location, cloud: Cloud) -> BucketError {
    lasting(format!(
        "the environment variables for {location} are incomplete or wrong: check {}, and the files that they name",
        cloud.credentials()
    ))
}

pub(crate) fn of_silence(location: &Location, patience: Duration) -> BucketError {
    let advice = match location.place {
        Place::Folder(_) => "its file system",
        Place::Bucket(..) => "the service, the network to it, and that there are credentials",
    };
    passing(format!(
        "{location} has not answered within {} s: check {advice}",
        patience.as_secs()
    ))
}

pub(crate) fn of_folder(location: &Location, error: &io::Error) -> BucketError {
    use io::ErrorKind::{
        NotADirectory, NotFound, PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull,
    };
    let kind = error.kind();
    if kind == NotFound {
        lasting(format!(
            "the folder {location} does not exist: create it, or mount its disk"
        ))
    } else if kind == NotADirectory {
        lasting(format!("{location} is not a folder: name one"))
    } else if matches!(kind, StorageFull | QuotaExceeded) {
        lasting(format!("the disk of {location} is full: free space there"))
    } else {
        BucketError {
            problem: format!("{location}: {error}; check the folder's permissions and its file system"),
            is_lasting: matches!(kind, PermissionDenied | ReadOnlyFilesystem),
        }
    }
}

pub(crate) fn of_call(location: &Location, error: &Error) -> BucketError {
    let causes = || std::iter::successors(error.source(), |&cause| cause.source());
    let system = causes()
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .last();
    match (&location.place, system) {
        (Place::Folder(_), Some(system)) => of_folder(location, system),
        // The texts about a folder have nothing but paths.
        (Place::Folder(_), None) => passing(format!("{location}: {error}")),
        (Place::Bucket(cloud, _), system) => of_request(location, *cloud, &error.to_string(), system),
    }
}

fn of_request(location: &Location, cloud: Cloud, text: &str, system: Option<&io::Error>) -> BucketError {
    let (credentials, endpoint) = (cloud.credentials(), cloud.endpoint());
    let status = text
        .split_once("status code: ")
        .and_then(|(_, rest)| rest.get(..3)?.parse::<u16>().ok());
    let code = text
        .split_once("<Code>")
        .and_then(|(_, rest)| rest.split_once("</Code>"));
    let code = code
        .map(|(code, _)| code)
        .filter(|code| code.len() < 50 && code.bytes().all(|byte| byte.is_ascii_alphabetic()));
    let said = code.map(|code| format!(" ({code})")).unwrap_or_default();
    // Without credentials in the environment, the machine's own identity is asked for, at one of these.
    if ["169.254.", "metadata.google.internal"]
        .iter()
        .any(|host| text.contains(&format!("//{host}")))
    {
        return lasting(format!(
            "there are no credentials for {location}: set {credentials}"
        ));
    }
    match (status, system) {
        _ if code == Some("RequestTimeTooSkewed") => lasting(format!(
            "{location} refuses requests because this machine's clock is wrong: set the clock"
        )),
        (Some(401 | 403), _) => lasting(format!(
            "{location} refuses the credentials{said}: check {credentials}, and that they may list, read, create and delete objects there"
        )),
        (Some(404), _) => lasting(format!(
            "the bucket of {location} does not exist{said}: create it, or correct the URL"
        )),
        (Some(status @ (408 | 429 | 500..)), _) => passing(format!(
            "{location} answers with status {status}{said}: check the service"
        )),
        (Some(status), _) => lasting(format!(
            "{location} answers with status {status}{said}: check {endpoint}"
        )),
        (None, _) if text.contains("redirect") => {
            lasting(format!("{location} is in another region: check {endpoint}"))
        }
        (None, Some(system)) => passing(format!(
            "{location} cannot be reached ({system}): check the network, and {endpoint}"
        )),
        (None, None) => passing(format!(
            "{location} gives no usable answer: check the service, and {endpoint}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_of_a_request_or_a_response_but_status_and_code_is_told() {
        let location = "s3://b/f".parse().unwrap();
        let request =
            "Error performing PUT https://host/b?sig=secret in 3ms - Server returned non-2xx status code:";
        for (response, expected, is_lasting) in [
            (
                "403 Forbidden: <Code>SignatureDoesNotMatch</Code>secret",
                "refuses the credentials (SignatureDoesNotMatch)",
                true,
            ),
            (
                "403 Forbidden: <Code>a secret</Code>",
                "refuses the credentials:",
                true,
            ),
            (
                "403 Forbidden: <Code>RequestTimeTooSkewed</Code>",
                "clock is wrong",
                true,
            ),
            ("404 Not Found: <Code>NoSuchBucket</Code>", "does not exist", true),
            ("503 Service Unavailable: secret", "status 503", false),
            ("secret", "no usable answer", false),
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
