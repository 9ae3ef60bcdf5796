//! The texts of tokens: a prefix that names the kind, and URL-safe base64.
//!
//! | prefix | kind | content |
//! | --- | --- | --- |
//! | `ck_` | token of a user | 256 random bits |
//! | `ckj_` | join token | 256 random bits, the hash of the CA's public key, and the CA's generation |
//! | `ckf_` | founding token | the first CA of a cluster, with its private key, and 256 random bits |

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use clusterkit_core::access::{Authority, Secret, TokenHash};
use clusterkit_wire::versioned;

use super::certificates::{SECRET_BYTES, create_authority, pem, random_secret};
use super::verifier::{KeyPin, key_pin, sha256};
use crate::error::BoxError;
use crate::net::{Clock, SystemClock};

const JOIN_PREFIX: &str = "ckj_";
const FOUNDING_PREFIX: &str = "ckf_";
/// Format version of a founding token. Version 1 has only the CA, without random bits.
const FOUNDING_VERSION: u8 = 2;

/// Lets a node join a cluster from another machine. `Debug` doesn't show the token.
///
/// A running cluster creates join tokens (`POST /v1/tokens`). Nodes that form a new cluster together share a
/// [founding token](Self::founding) instead.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    text: String,
    pub(crate) secret: JoinSecret,
}

/// The contents of a join token.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum JoinSecret {
    /// The node sends the token to a member, whose certificate must lead to the CA with the key `pin`.
    Pin { pin: KeyPin, generation: u64 },
    /// The node has the CA already.
    Authority(Authority),
}

/// The text is not a join token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid join token; use only the word that starts with ckj_ or ckf_ in the output of `clusterkit token create --join` or `--founding`"
)]
pub struct InvalidJoinToken;

impl JoinToken {
    /// Creates a token for nodes that form a new cluster together. It contains the key of the cluster's first CA, so it
    /// admits nodes until the CA is rotated. It is also the token of the administrator `founder`, until it is revoked.
    ///
    /// # Errors
    ///
    /// The operating system returned no random bytes.
    pub fn founding() -> Result<Self, BoxError> {
        Self::founding_with(create_authority(None, SystemClock.wall())?)
    }

    fn founding_with(authority: Authority) -> Result<Self, BoxError> {
        // Every node stores the CA. Without the random bits, its disk would reveal the token of an administrator.
        let contents = (&authority, random_secret()?);
        let encoded = URL_SAFE_NO_PAD.encode(versioned::encode(FOUNDING_VERSION, &contents));
        Ok(Self { text: format!("{FOUNDING_PREFIX}{encoded}"), secret: JoinSecret::Authority(authority) })
    }

    /// Returns the text of the token, which is a secret.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.text
    }

    /// Returns the certificate of the CA in PEM format, if this is a founding token.
    #[must_use]
    pub fn authority_pem(&self) -> Option<String> {
        match &self.secret {
            JoinSecret::Authority(authority) => Some(pem(&authority.certificate)),
            JoinSecret::Pin { .. } => None,
        }
    }

    /// Returns true if the token is for this CA.
    pub(crate) fn is_for(&self, authority: &Authority) -> bool {
        match &self.secret {
            JoinSecret::Authority(own) => own.certificate == authority.certificate,
            JoinSecret::Pin { pin, .. } => key_pin(&authority.certificate) == Some(*pin),
        }
    }
}

impl FromStr for JoinToken {
    type Err = InvalidJoinToken;

    fn from_str(text: &str) -> Result<Self, InvalidJoinToken> {
        let text = text.trim();
        let bytes = |prefix| URL_SAFE_NO_PAD.decode(text.strip_prefix(prefix)?).ok();
        let pin = || {
            let bytes = bytes(JOIN_PREFIX)?;
            let (&pin, rest) = bytes.get(SECRET_BYTES..)?.split_first_chunk()?;
            // Tokens of earlier versions have no generation.
            let generation = if rest.is_empty() { 1 } else { u64::from_be_bytes(rest.try_into().ok()?) };
            Some(JoinSecret::Pin { pin, generation })
        };
        let authority = || {
            let bytes = bytes(FOUNDING_PREFIX)?;
            let decoded = versioned::decode(&bytes, FOUNDING_VERSION..=FOUNDING_VERSION)
                .map(|(authority, _): (Authority, Secret)| authority)
                .or_else(|_| versioned::decode(&bytes, 1..=1));
            decoded.ok().map(JoinSecret::Authority)
        };
        Ok(Self { text: text.to_owned(), secret: pin().or_else(authority).ok_or(InvalidJoinToken)? })
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinToken(..)")
    }
}

/// Returns the text of a new token: a join token for the CA `joins`, or else the token of a user.
#[cfg(feature = "http")]
pub(crate) fn new_token(joins: Option<&Authority>) -> Result<String, super::CertificateError> {
    let mut bytes = random_secret()?.0;
    let Some(authority) = joins else { return Ok(format!("ck_{}", URL_SAFE_NO_PAD.encode(bytes))) };
    bytes.extend(key_pin(&authority.certificate).ok_or(rcgen::Error::CouldNotParseCertificate)?);
    bytes.extend(authority.generation.to_be_bytes());
    Ok(format!("{JOIN_PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes)))
}

/// Returns the hash under which the cluster stores a token. Tokens are too random to guess, so a fast hash without salt
/// is enough, and the time of a lookup reveals nothing about them.
pub(crate) fn hash_token(text: &[u8]) -> TokenHash {
    TokenHash(sha256(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_founding_token_is_read_as_it_is_written_and_never_printed() {
        let token = JoinToken::founding().unwrap();
        assert_eq!(format!(" {}\n", token.reveal()).parse(), Ok(token.clone()));
        assert_eq!(format!("{token:?}"), "JoinToken(..)");
    }

    #[test]
    fn a_founding_token_cannot_be_computed_from_its_ca() {
        let authority = create_authority(None, SystemClock.wall()).unwrap();
        let token = || JoinToken::founding_with(authority.clone()).unwrap();
        assert_ne!(token().reveal(), token().reveal());
    }

    #[test]
    fn a_founding_token_of_version_1_is_still_read() {
        let authority = create_authority(None, SystemClock.wall()).unwrap();
        let text = format!("ckf_{}", URL_SAFE_NO_PAD.encode(versioned::encode(1, &authority)));
        assert!(text.parse::<JoinToken>().unwrap().is_for(&authority));
    }

    #[test]
    fn a_join_token_without_a_generation_is_of_the_first_ca() {
        let token: JoinToken = format!("ckj_{}", "A".repeat(86)).parse().unwrap();
        assert!(matches!(token.secret, JoinSecret::Pin { generation: 1, .. }));
    }

    #[test]
    fn a_truncated_token_is_refused() {
        let token = JoinToken::founding().unwrap();
        for text in ["", "ckj_", "ckj_AAAA", "ck_AAAA", &token.reveal()[..200]] {
            assert_eq!(text.parse::<JoinToken>(), Err(InvalidJoinToken), "{text}");
        }
    }
}
