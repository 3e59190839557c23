//! Parses the URL of a backup location, and builds its client from environment variables.
//!
//! - A location contains no credentials, and parse errors do not quote the input, so both can be logged.
//! - A mistyped URL is rejected. Treating it as a relative path would direct the backup to the member's own disk.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::{Certificate, ClientConfigKey, ClientOptions, ObjectStore, RetryConfig};
use quorate_archive::BucketError;

use crate::problem;

/// A directory, or a prefix in a bucket. It has no credentials, so it may be printed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    pub(crate) kind: LocationKind,
    /// The prefix within a bucket.
    pub(crate) prefix: Path,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LocationKind {
    Folder(PathBuf),
    Bucket(Cloud, String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cloud {
    S3,
    Gcs,
    Azure,
}

/// Whether each object is sent to S3 with its checksum.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Checksum {
    With,
    Without,
}

impl FromStr for Location {
    /// It does not quote the text, which may have a password.
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let folder = |path: &str| Self {
            kind: LocationKind::Folder(path.into()),
            prefix: Path::default(),
        };
        let (scheme, rest) = match text.split_once("://") {
            // A URL with a missing slash must not become the name of a directory.
            None if text.is_empty() || text.split('/').next().is_some_and(|top| top.contains(':')) => {
                return Err(FORM);
            }
            None => return Ok(folder(text)),
            Some((scheme, rest)) => (scheme.to_ascii_lowercase(), rest),
        };
        let cloud = match &*scheme {
            "file" if rest.starts_with('/') => return Ok(folder(rest)),
            "s3" => Cloud::S3,
            "gs" => Cloud::Gcs,
            "az" => Cloud::Azure,
            "http" | "https" => return Err(ENDPOINT),
            _ => return Err(FORM),
        };
        if rest.contains(['@', '?']) {
            return Err(
                "the backup URL must not contain credentials or query parameters: set them in environment \
                 variables",
            );
        }
        // An environment file keeps these as part of the value, which would select another, empty location.
        if rest.contains(" #") || rest.ends_with(char::is_whitespace) || rest.contains(char::is_control) {
            return Err("the backup URL must not be followed by a comment or a space");
        }
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        if bucket.is_empty() || !bucket.bytes().all(is_name_byte) {
            return Err(ENDPOINT);
        }
        Ok(Self {
            kind: LocationKind::Bucket(cloud, bucket.to_owned()),
            prefix: Path::parse(prefix)
                .map_err(|_| "the path in the backup URL must not contain `.`, `..` or empty segments")?,
        })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (scheme, bucket) = match &self.kind {
            LocationKind::Folder(path) => return path.display().fmt(f),
            LocationKind::Bucket(Cloud::S3, bucket) => ("s3", bucket),
            LocationKind::Bucket(Cloud::Gcs, bucket) => ("gs", bucket),
            LocationKind::Bucket(Cloud::Azure, bucket) => ("az", bucket),
        };
        f.write_str(format!("{scheme}://{bucket}/{}", self.prefix).trim_end_matches('/'))
    }
}

impl Location {
    /// The client of a bucket, with the settings of the environment.
    pub(crate) fn client(&self, checksum: Checksum) -> Result<Option<Arc<dyn ObjectStore>>, BucketError> {
        let LocationKind::Bucket(cloud, bucket) = &self.kind else {
            return Ok(None);
        };
        // This fails harmlessly if the application has installed its own provider.
        #[allow(
            deprecated,
            reason = "ring has no post-quantum algorithms, but needs only a C compiler"
        )]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
        let mut settings = cloud.settings(variables)?;
        // Only an endpoint that the user has written with http:// goes without TLS. The store has its own deadlines.
        settings.extend(
            [("allow_http", "true"), ("timeout", "2h")].map(|(name, value)| (name.into(), value.into())),
        );
        if checksum == Checksum::With {
            settings.push(("aws_checksum_algorithm".into(), "sha256".into()));
        }
        let options = cloud.options(&settings)?;
        let client = cloud.client(bucket, &settings, &options).or_else(|_| {
            // A machine without CA certificates can still reach a service without TLS.
            settings.push((
                ClientConfigKey::NoSystemCertificates.as_ref().into(),
                "true".into(),
            ));
            cloud.client(bucket, &settings, &options)
        });
        client.map(Some).map_err(|_| problem::of_settings(self, *cloud))
    }
}

impl Cloud {
    /// The variables for this cloud, with the names of `object_store`. It would panic at an address without a scheme, and
    /// at the newline that a file leaves at the end of a value.
    fn settings(
        self,
        variables: impl Iterator<Item = (String, String)>,
    ) -> Result<Vec<(String, String)>, BucketError> {
        let prefix = match self {
            Self::S3 => "AWS_",
            Self::Gcs => "GOOGLE_",
            Self::Azure => "AZURE_",
        };

        let mut settings = Vec::new();
        for (name, value) in variables.filter(|(name, _)| name.starts_with(prefix)) {
            let value = value.trim();
            let is_endpoint = ENDPOINT_VARIABLES.contains(&name.as_str());
            let is_url = reqwest::Url::parse(value).is_ok_and(|url| matches!(url.scheme(), "http" | "https"));
            if is_endpoint && !is_url {
                return Err(problem::permanent(format!(
                    "{name} must be a URL that begins with https:// or http://"
                )));
            }
            settings.push((name.to_ascii_lowercase(), value.to_owned()));
        }
        Ok(settings)
    }

    /// Reads the files that the settings name, as far as `object_store` does not understand them.
    fn options(self, settings: &[(String, String)]) -> Result<ClientOptions, BucketError> {
        let file = |wanted: &str| {
            Some(std::fs::read(
                &settings.iter().find(|(name, _)| name == wanted)?.1,
            ))
        };
        let account = file("google_application_credentials")
            .and_then(Result::ok)
            .unwrap_or_default();
        if String::from_utf8_lossy(&account).contains("\"external_account\"") {
            return Err(problem::permanent(EXTERNAL_ACCOUNT.to_owned()));
        }

        let Some(pem) = file("aws_ca_bundle") else {
            return Ok(ClientOptions::new());
        };
        let authorities = pem
            .ok()
            .and_then(|pem| Certificate::from_pem_bundle(&pem).ok())
            .unwrap_or_default();
        if authorities.is_empty() {
            return Err(problem::permanent(
                "AWS_CA_BUNDLE must be the path to a file containing PEM-encoded CA certificates".to_owned(),
            ));
        }
        Ok(authorities
            .into_iter()
            .fold(ClientOptions::new(), ClientOptions::with_root_certificate))
    }

    fn client(
        self,
        bucket: &str,
        settings: &[(String, String)],
        options: &ClientOptions,
    ) -> object_store::Result<Arc<dyn ObjectStore>> {
        // A few quick attempts hide a closed connection or a busy moment. The caller decides about later ones.
        let retry = RetryConfig {
            max_retries: 3,
            retry_timeout: Duration::from_secs(5),
            ..RetryConfig::default()
        };
        Ok(match self {
            Self::S3 => {
                let builder = configure(
                    AmazonS3Builder::from_env().with_client_options(options.clone()),
                    settings,
                    AmazonS3Builder::with_config,
                );
                Arc::new(builder.with_bucket_name(bucket).with_retry(retry).build()?)
            }
            Self::Gcs => {
                let builder = configure(
                    // Batches use the JSON API, which some compatible services lack. Its errors also omit the codes
                    // by which `problem` recognizes a retention policy.
                    GoogleCloudStorageBuilder::from_env().with_disable_bulk_delete(true),
                    settings,
                    GoogleCloudStorageBuilder::with_config,
                );
                Arc::new(builder.with_bucket_name(bucket).with_retry(retry).build()?)
            }
            Self::Azure => {
                let builder = configure(
                    MicrosoftAzureBuilder::from_env(),
                    settings,
                    MicrosoftAzureBuilder::with_config,
                );
                Arc::new(builder.with_container_name(bucket).with_retry(retry).build()?)
            }
        })
    }

    /// The usual variables with the credentials.
    pub(crate) fn credentials(self) -> &'static str {
        match self {
            Self::S3 => "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            Self::Gcs => "GOOGLE_APPLICATION_CREDENTIALS",
            Self::Azure => "AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY",
        }
    }

    /// The variables that say where the service is.
    pub(crate) fn endpoint(self) -> &'static str {
        match self {
            Self::S3 => "AWS_REGION and AWS_ENDPOINT_URL",
            Self::Gcs => "GOOGLE_BASE_URL",
            Self::Azure => "AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ENDPOINT",
        }
    }
}

/// Gives a builder the settings whose names it knows.
fn configure<B, K: FromStr>(builder: B, settings: &[(String, String)], set: fn(B, K, String) -> B) -> B {
    let known = settings
        .iter()
        .filter_map(|(name, value)| Some((name.parse().ok()?, value.clone())));
    known.fold(builder, |builder, (key, value)| set(builder, key, value))
}

/// The variables with the address of a service.
const ENDPOINT_VARIABLES: [&str; 6] = [
    "AWS_ENDPOINT",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "AZURE_ENDPOINT",
    "AZURE_STORAGE_ENDPOINT",
    "GOOGLE_BASE_URL",
];
const EXTERNAL_ACCOUNT: &str = "GOOGLE_APPLICATION_CREDENTIALS points to external account credentials, \
    which are not supported: use a service account key, or the identity attached to the instance or pod";
const FORM: &str = "invalid backup URL: expected a directory path, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or \
     az://CONTAINER/PREFIX";
const ENDPOINT: &str = "HTTP(S) backup URLs are not supported: use s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or \
     az://CONTAINER/PREFIX; for an S3-compatible service, set its endpoint in AWS_ENDPOINT_URL";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_are_normalized() {
        for (text, shown) in [
            ("S3://backups/etcd/prod/", "s3://backups/etcd/prod"),
            ("gs://backups", "gs://backups"),
            ("az://backups/", "az://backups"),
            ("file:///mnt/back ups", "/mnt/back ups"),
            ("backups/a:b", "backups/a:b"),
        ] {
            assert_eq!(text.parse::<Location>().unwrap().to_string(), shown);
        }
    }

    #[test]
    fn variables_are_trimmed_and_endpoints_require_a_scheme() {
        let settings =
            |name: &str, value: &str| Cloud::S3.settings(std::iter::once((name.into(), value.into())));
        assert_eq!(
            settings("AWS_ACCESS_KEY_ID", "id\r\n").unwrap(),
            [("aws_access_key_id".into(), "id".into())]
        );
        assert!(settings("AWS_ENDPOINT_URL", "http://host:9000\n").is_ok());
        for address in ["host:9000", "10.0.0.1:9000", "", "http://a b"] {
            assert!(settings("AWS_ENDPOINT_URL", address).is_err(), "{address}");
        }
    }

    #[test]
    fn a_wrong_location_is_refused() {
        for text in [
            "",
            "s3:/b",
            "s3://",
            "s3://key:secret@b",
            "s3://b?sig=1",
            "s3://host:9000/b",
            "s3://b/../c",
            "s3://b/c # nightly",
            "s3://b/c ",
            "https://h/b",
            "file://b",
            "ftp://b",
        ] {
            assert!(text.parse::<Location>().is_err(), "{text}");
        }
    }
}
