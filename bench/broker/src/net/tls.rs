//! TLS 1.2 and 1.3 from PEM files, without client certificates.

use crate::secrets::{self, SecretError};
use rustls::ServerConfig;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use strandline_ops::startup::{decode_text, read_small};

/// Why the TLS configuration could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The certificate cannot be read or parsed.
    #[error("{}: {source}: expected a PEM certificate chain, leaf first", file.display())]
    Certificate {
        /// Certificate path.
        file: PathBuf,
        /// The underlying error.
        source: pem::Error,
    },
    /// The key file was rejected.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// The key cannot be parsed.
    #[error("{}: {source}: expected an unencrypted PEM private key", file.display())]
    Key {
        /// Key path.
        file: PathBuf,
        /// The underlying error.
        source: pem::Error,
    },
    /// The certificate and key do not match or are unsupported.
    #[error("{} with {}: {source}", certificate.display(), key.display())]
    Pair {
        /// Certificate path.
        certificate: PathBuf,
        /// Key path.
        key: PathBuf,
        /// The underlying error.
        source: rustls::Error,
    },
}

/// The cryptography provider, `ring`.
#[must_use]
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but the provider that has one takes minutes to build"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// When a certificate expires, in Unix milliseconds.
fn expiry_ms(certificate: &CertificateDer<'_>) -> Option<u64> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let validity = parsed.validity();
    if x509_parser::time::ASN1Time::now() < validity.not_before {
        tracing::warn!("clients will reject the TLS certificate: it is not valid before {}", validity.not_before);
    }
    u64::try_from(validity.not_after.timestamp() * 1_000).ok()
}

/// Loads a certificate chain and its key. Also returns when the leaf or its issuer expires, in Unix milliseconds:
/// clients may not need the rest of the chain.
///
/// # Errors
/// [`TlsError`].
pub fn load(certificate: &Path, key: &Path) -> Result<(Arc<ServerConfig>, Option<u64>), TlsError> {
    let certificate_error = |source| TlsError::Certificate { file: certificate.to_owned(), source };
    let as_text = |bytes: Vec<u8>| decode_text(&bytes).map_or(bytes, String::into_bytes);
    let pem = as_text(read_small(certificate).map_err(|error| certificate_error(pem::Error::Io(error)))?);
    let chain: Vec<_> = CertificateDer::pem_slice_iter(&pem).collect::<Result<_, _>>().map_err(certificate_error)?;
    if chain.is_empty() {
        return Err(certificate_error(pem::Error::NoItemsFound));
    }
    let expiry_ms = chain.iter().take(2).filter_map(expiry_ms).min();
    let secret = PrivateKeyDer::from_pem_slice(&as_text(secrets::read(key)?));
    let secret = secret.map_err(|source| TlsError::Key { file: key.to_owned(), source })?;
    let configured = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, secret));
    let pair_error = |source| TlsError::Pair { certificate: certificate.to_owned(), key: key.to_owned(), source };
    configured.map(|config| (Arc::new(config), expiry_ms)).map_err(pair_error)
}
