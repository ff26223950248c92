//! Mutual TLS. One certificate authority signs for the cluster, and a member's certificate has the member's name.

use crate::address::AUTHORITY;
use crate::error::invalid;
use antidote::{Mutex, MutexGuard};
use anyhow::{Context, Result, ensure};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use strandline_embed::Error;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The credentials of one member or client. A member reads their files again every few seconds.
#[derive(Clone)]
pub struct Tls {
    directory: PathBuf,
    name: String,
    current: Arc<Mutex<Credentials>>,
}

struct Credentials {
    authorities: Vec<CertificateDer<'static>>,
    chain: Vec<CertificateDer<'static>>,
    connector: TlsConnector,
    acceptor: TlsAcceptor,
}

fn read<T: PemObject>(path: &Path) -> Result<Vec<T>> {
    let items = T::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let items = items.with_context(|| format!("cannot read {}", path.display()))?;
    ensure!(!items.is_empty(), "{} has no certificate or key", path.display());
    Ok(items)
}

impl Tls {
    /// Reads `ca.pem`, `NAME.pem` and `NAME.key`.
    ///
    /// # Errors
    ///
    /// A file is missing or invalid, or the key is not that of the certificate.
    pub fn load(directory: &Path, name: &str) -> Result<Tls, Error> {
        let current = Arc::new(Mutex::new(Credentials::load(directory, name).map_err(invalid)?));
        Ok(Tls { directory: directory.to_owned(), name: name.to_owned(), current })
    }

    fn current(&self) -> MutexGuard<'_, Credentials> {
        self.current.lock()
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn connector(&self) -> TlsConnector {
        self.current().connector.clone()
    }

    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        self.current().acceptor.clone()
    }

    /// Returns whether the certificates have changed. After an error, the previous ones stay. Blocks.
    pub(crate) fn reload(&self) -> Result<bool> {
        let new = Credentials::load(&self.directory, &self.name)?;
        let mut current = self.current();
        let has_changed = new.authorities != current.authorities || new.chain != current.chain;
        if has_changed {
            *current = new;
        }
        Ok(has_changed)
    }

    /// When its certificate expires, in Unix milliseconds. The dates of the authorities are never checked.
    pub(crate) fn expiry_ms(&self) -> Option<u64> {
        self.current().chain.iter().filter_map(expiry_ms).min()
    }
}

fn expiry_ms(certificate: &CertificateDer<'_>) -> Option<u64> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    u64::try_from(parsed.validity().not_after.timestamp() * 1_000).ok()
}

impl Credentials {
    fn load(directory: &Path, name: &str) -> Result<Credentials> {
        let authorities = read::<CertificateDer>(&directory.join(format!("{AUTHORITY}.pem")))?;
        let mut roots = RootCertStore::empty();
        for certificate in &authorities {
            roots.add(certificate.clone())?;
        }
        let chain = read::<CertificateDer>(&directory.join(format!("{name}.pem")))?;
        let key = read::<PrivateKeyDer>(&directory.join(format!("{name}.key")))?.remove(0);
        #[allow(deprecated, reason = "the provider with post-quantum key exchange takes minutes to build")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots.clone()), provider.clone()).build()?;
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), key.clone_key())?;
        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain.clone(), key)?;
        Ok(Credentials { authorities, chain, connector: Arc::new(client).into(), acceptor: Arc::new(server).into() })
    }
}

/// Whether a certificate, whose signature was verified, is for this name.
pub(crate) fn is_for(certificate: &CertificateDer<'_>, name: &str) -> bool {
    let Ok(certificate) = ParsedCertificate::try_from(certificate) else { return false };
    ServerName::try_from(name).is_ok_and(|name| rustls::client::verify_server_name(&certificate, &name).is_ok())
}
