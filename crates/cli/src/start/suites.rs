//! The value of `--cipher-suites`, by the names that Go uses.

use quorate_ctl::list::{List, list};
use quorate_server::{PolicyError, Suite};
use std::str::FromStr;

/// A list of cipher suites. Unless it is empty, at least one of them is supported.
#[derive(Clone, Debug, Default)]
pub(super) struct Suites {
    spoken: List<Suite>,
    /// The names of suites that Go supports and this program does not.
    unsupported: List<String>,
}

impl Suites {
    pub(super) fn spoken(&self) -> &[Suite] {
        &self.spoken
    }

    /// A note for the log about suites that are not supported.
    pub(super) fn note(&self) -> Option<String> {
        let unsupported = self.unsupported.join(", ");
        (!unsupported.is_empty())
            .then(|| format!("ignoring weak, unsupported suites in --cipher-suites: {unsupported}"))
    }
}

impl FromStr for Suites {
    type Err = PolicyError;

    fn from_str(text: &str) -> Result<Suites, PolicyError> {
        let mut suites = Suites::default();
        let mut unknown = None;
        for name in list::<String>(text).unwrap_or_default() {
            match name.parse() {
                Ok(suite) => suites.spoken.push(suite),
                Err(error) if UNSUPPORTED_SUITES.contains(&name.as_str()) => {
                    suites.unsupported.push(name);
                    unknown.get_or_insert(error);
                }
                Err(error) => return Err(error),
            }
        }
        match unknown {
            Some(error) if suites.spoken.is_empty() => Err(error),
            _ => Ok(suites),
        }
    }
}

/// Suites that Go supports, but that lack forward secrecy or use an outdated mode or cipher.
const UNSUPPORTED_SUITES: [&str; 16] = [
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn those_that_are_spoken_are_used() {
        let read = |text: &str| {
            text.parse::<Suites>()
                .map(|suites| (suites.spoken.len(), suites.unsupported.len()))
        };
        let good = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
        assert_eq!(read(""), Ok((0, 0)));
        assert_eq!(read(&format!("{good}, TLS_AES_128_GCM_SHA256,")), Ok((2, 0)));
        assert_eq!(read(&format!("TLS_RSA_WITH_AES_256_CBC_SHA,{good}")), Ok((1, 1)));
        for wrong in [
            "TLS_RSA_WITH_AES_256_CBC_SHA",
            "TLS_SAR",
            &format!("{good},TLS_SAR"),
        ] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
