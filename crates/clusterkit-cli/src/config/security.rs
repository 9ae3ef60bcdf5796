//! The security settings of a node, and secrets, which never come from the command line.

use std::io::{self, Read as _};
use std::path::Path;
use std::{env, fs};

use clusterkit::security::{CertificateFiles, Security};

use super::environment::JOIN_TOKEN;
use super::{ConfigError, Layer, Span};

/// Maximum size of a secret, in bytes.
const SECRET_BYTES_MAX: u64 = 16 * 1024;

/// Returns the text of an environment variable, unless it is empty.
pub(crate) fn text_of_variable(name: &str) -> Option<String> {
    env::var(name).ok().map(|text| text.trim().to_owned()).filter(|text| !text.is_empty())
}

/// Returns the secret in `file`, which is `-` for standard input, or else in the environment variable.
pub(crate) fn read_secret(
    file: Option<&Path>,
    variable: Option<&str>,
) -> Result<Option<String>, ConfigError> {
    let Some(file) = file else { return Ok(variable.and_then(text_of_variable)) };
    let read = || match file == Path::new("-") {
        true => io::read_to_string(io::stdin().lock().take(SECRET_BYTES_MAX)),
        false => io::read_to_string(fs::File::open(file)?.take(SECRET_BYTES_MAX)),
    };
    // Some editors start a file with a byte order mark.
    let text = read().and_then(|text| match text.trim_start_matches('\u{feff}').trim() {
        "" if file == Path::new("-") => Ok(None),
        "" => Err(io::Error::other("the file is empty")),
        text => Ok(Some(text.to_owned())),
    });
    text.map_err(|source| ConfigError::Unreadable { file: file.to_owned(), source })
}

/// Returns the security settings, or `None` if the node is insecure. Reads the join token.
pub(crate) fn security(settings: &Layer) -> Result<Option<Security>, ConfigError> {
    let mut security = Security::default().trust_local(settings.trust_local.unwrap_or(true));
    let token = read_secret(settings.join_token_file.as_deref(), Some(JOIN_TOKEN))?;
    if let Some(token) = &token {
        security = security.join_token(token.parse()?);
    }
    if let Some(Span(lifetime)) = settings.cert_lifetime {
        security = security.certificate_lifetime(lifetime);
    }
    match (settings.tls_cert.clone(), settings.tls_key.clone(), &settings.tls_ca, &token) {
        (Some(certificate), Some(key), Some(authorities), None) => {
            security = security.node_certificate(CertificateFiles { certificate, key }, authorities);
        }
        (None, None, None, _) => {}
        _ => {
            return Err(ConfigError::Security(
                "--tls-cert, --tls-key or --tls-ca is missing, or a join token is set; set all three, and no token",
            ));
        }
    }
    match (settings.public_cert.clone(), settings.public_key.clone()) {
        (Some(certificate), Some(key)) => {
            security = security.public_certificate(CertificateFiles { certificate, key });
        }
        (None, None) => {}
        _ => return Err(ConfigError::Security("--public-cert or --public-key is missing; set both")),
    }
    if settings.insecure != Some(true) {
        return Ok(Some(security));
    }
    if token.is_some()
        || settings.tls_cert.is_some()
        || settings.public_cert.is_some()
        || settings.trust_local == Some(false)
    {
        return Err(ConfigError::Security(
            "--insecure conflicts with certificates, a join token and --trust-local=false; omit --insecure or those settings",
        ));
    }
    Ok(None)
}
