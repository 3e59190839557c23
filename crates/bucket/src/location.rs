//! The URL of a folder or a bucket, and the client for it.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::path::Path;
use object_store::{ClientConfigKey, ObjectStore, RetryConfig};

/// A folder, or a folder in a bucket. It has no credentials, so it may be printed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    pub(crate) place: Place,
    /// The folder within a bucket.
    pub(crate) prefix: Path,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Folder(PathBuf),
    Bucket(Cloud, String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cloud {
    S3,
    Gcs,
    Azure,
}

impl FromStr for Location {
    /// It does not quote the text, which may have a password.
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let folder = |path: &str| Self {
            place: Place::Folder(path.into()),
            prefix: Path::default(),
        };
        let (scheme, rest) = match text.split_once("://") {
            // A URL with a missing slash must not become the name of a folder.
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
            return Err("a URL must have neither credentials nor options: set them in environment variables");
        }
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if bucket.is_empty()
            || !bucket
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
        {
            return Err(ENDPOINT);
        }
        Ok(Self {
            place: Place::Bucket(cloud, bucket.to_owned()),
            prefix: Path::parse(prefix)
                .map_err(|_| "the folder in a bucket must not have the parts `.`, `..` or an empty one")?,
        })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (scheme, bucket) = match &self.place {
            Place::Folder(path) => return path.display().fmt(f),
            Place::Bucket(Cloud::S3, bucket) => ("s3", bucket),
            Place::Bucket(Cloud::Gcs, bucket) => ("gs", bucket),
            Place::Bucket(Cloud::Azure, bucket) => ("az", bucket),
        };
        f.write_str(format!("{scheme}://{bucket}/{}", self.prefix).trim_end_matches('/'))
    }
}

impl Location {
    /// The client of a bucket, with the settings of the environment.
    pub(crate) fn client(&self) -> object_store::Result<Option<Arc<dyn ObjectStore>>> {
        let Place::Bucket(cloud, bucket) = &self.place else {
            return Ok(None);
        };
        // This fails if the program has chosen its own.
        let _ = rustls::crypto::ring::default_provider().install_default();
        // A machine without authorities can still reach a service without TLS.
        let client = cloud.client(bucket, &[]);
        let without_authorities = |error| {
            cloud
                .client(bucket, &[(ClientConfigKey::NoSystemCertificates, "true")])
                .map_err(|_| error)
        };
        client.or_else(without_authorities).map(Some)
    }
}

impl Cloud {
    fn client(
        self,
        bucket: &str,
        more: &[(ClientConfigKey, &str)],
    ) -> object_store::Result<Arc<dyn ObjectStore>> {
        // Only an endpoint that the user has written with http:// goes without TLS. The store has its own deadlines.
        let own = [
            (ClientConfigKey::AllowHttp, "true"),
            (ClientConfigKey::Timeout, "2h"),
        ];
        let options = own.iter().chain(more);
        // A few quick attempts hide a closed connection or a busy moment. The caller decides about later ones.
        let retry = RetryConfig {
            max_retries: 3,
            retry_timeout: Duration::from_secs(5),
            ..RetryConfig::default()
        };
        Ok(match self {
            Self::S3 => {
                let builder = AmazonS3Builder::from_env()
                    .with_bucket_name(bucket)
                    .with_retry(retry);
                let builder = options.fold(builder, |builder, (key, value)| {
                    builder.with_config(AmazonS3ConfigKey::Client(*key), *value)
                });
                Arc::new(builder.build()?)
            }
            Self::Gcs => {
                let builder = GoogleCloudStorageBuilder::from_env()
                    .with_bucket_name(bucket)
                    .with_retry(retry);
                let builder = options.fold(builder, |builder, (key, value)| {
                    builder.with_config(GoogleConfigKey::Client(*key), *value)
                });
                Arc::new(builder.build()?)
            }
            Self::Azure => {
                let builder = MicrosoftAzureBuilder::from_env()
                    .with_container_name(bucket)
                    .with_retry(retry);
                let builder = options.fold(builder, |builder, (key, value)| {
                    builder.with_config(AzureConfigKey::Client(*key), *value)
                });
                Arc::new(builder.build()?)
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

const FORM: &str =
    "write the path of a folder, or s3://BUCKET/FOLDER, gs://BUCKET/FOLDER or az://CONTAINER/FOLDER";
const ENDPOINT: &str = "write s3://BUCKET/FOLDER, gs://BUCKET/FOLDER or az://CONTAINER/FOLDER, and set the address of a service \
                        that imitates S3 in AWS_ENDPOINT_URL";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_read_as_people_write_it() {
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
    fn a_wrong_location_is_refused() {
        for text in [
            "",
            "s3:/b",
            "s3://",
            "s3://key:secret@b",
            "s3://b?sig=1",
            "s3://host:9000/b",
            "s3://b/../c",
            "https://h/b",
            "file://b",
            "ftp://b",
        ] {
            assert!(text.parse::<Location>().is_err(), "{text}");
        }
    }
}
