//! Mutual TLS. One certificate authority signs for the cluster, and a member's certificate has the member's name.

use crate::address::AUTHORITY;
use crate::error::invalid;
use antidote::{Mutex, MutexGuard};
use anyhow::{Context, Result, ensure};
use rustls::client::Resumption;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline_embed::Error;
use strandline_settings::files::read_text;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use x509_parser::extensions::GeneralName;

/// How often the files are read again.
pub(crate) const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// The credentials of one member or client. Both read their files again every few seconds.
#[derive(Clone)]
pub struct Tls {
    directory: PathBuf,
    name: String,
    current: Arc<Mutex<Credentials>>,
}

struct Credentials {
    authorities: Vec<CertificateDer<'static>>,
    chain: Vec<CertificateDer<'static>>,
    verifier: Arc<dyn ClientCertVerifier>,
    connector: TlsConnector,
    acceptor: TlsAcceptor,
    /// When the files were last read, even without success.
    read_at: Instant,
}

/// The authorities by which a certificate was last accepted.
pub(crate) struct Trust(Arc<dyn ClientCertVerifier>);

fn read<T: PemObject>(path: &Path, what: &str) -> Result<Vec<T>> {
    let cannot_read = || format!("cannot read {}", path.display());
    let text = read_text(path).with_context(cannot_read)?;
    let items = T::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>().with_context(cannot_read)?;
    ensure!(!items.is_empty(), "{} has no {what} in PEM format", path.display());
    Ok(items)
}

impl Tls {
    /// Reads `ca.pem`, `NAME.pem` and `NAME.key`, each of at most 1 MiB.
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

    /// A client has no task that reads the files, so each new connection does that unless they are fresh.
    pub(crate) async fn connector(&self) -> TlsConnector {
        if self.current().read_at.elapsed() >= RELOAD_INTERVAL / 2 {
            let tls = self.clone();
            // After an error, the previous certificates may still do.
            _ = tokio::task::spawn_blocking(move || tls.reload()).await;
        }
        self.current().connector.clone()
    }

    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        self.current().acceptor.clone()
    }

    /// After an error, the previous certificates stay. Blocks.
    pub(crate) fn reload(&self) -> Result<()> {
        self.current().read_at = Instant::now();
        let new = Credentials::load(&self.directory, &self.name)?;
        let mut current = self.current();
        if new.authorities != current.authorities || new.chain != current.chain {
            tracing::info!("the certificates are reloaded");
            *current = new;
        }
        Ok(())
    }

    /// Checks a chain as a handshake does.
    fn verify(&self, chain: &[CertificateDer<'_>]) -> Result<()> {
        let (own, intermediates) = chain.split_first().context("it has no certificate")?;
        let verifier = self.current().verifier.clone();
        verifier.verify_client_cert(own, intermediates, UnixTime::now())?;
        Ok(())
    }

    /// Call it before a handshake.
    pub(crate) fn trust(&self) -> Trust {
        Trust(self.current().verifier.clone())
    }

    /// Whether a handshake would still accept the other end of a connection. Checking its signature takes a millisecond, so
    /// that is done only once it `expires_ms` or the authorities have changed.
    pub(crate) fn verify_again(&self, chain: &[CertificateDer<'_>], expires_ms: u64, trust: &mut Trust) -> Result<()> {
        let current = self.trust();
        if !Arc::ptr_eq(&current.0, &trust.0) || UnixTime::now().as_secs() * 1_000 > expires_ms {
            self.verify(chain)?;
            *trust = current;
        }
        Ok(())
    }

    /// Refuses a certificate that the other members would not take for this member's.
    pub(crate) fn check_member(&self) -> Result<()> {
        let chain = self.current().chain.clone();
        let path = self.directory.join(format!("{}.pem", self.name));
        ensure!(
            is_for(&chain[0], &self.name),
            "{} is not for the DNS name {}: issue it again",
            path.display(),
            self.name
        );
        self.verify(&chain).with_context(|| {
            format!(
                "the other members would refuse {}: issue it again, or copy the cluster's {AUTHORITY}.pem",
                path.display()
            )
        })
    }

    /// When its certificate expires, in Unix milliseconds. The dates of the authorities are never checked.
    pub(crate) fn expiry_ms(&self) -> Option<u64> {
        expiry_ms(&self.current().chain)
    }
}

/// When a chain begins to have an expired certificate, in Unix milliseconds.
pub(crate) fn expiry_ms(chain: &[CertificateDer<'_>]) -> Option<u64> {
    let parsed = chain.iter().filter_map(|certificate| x509_parser::parse_x509_certificate(certificate).ok());
    parsed.filter_map(|(_, own)| u64::try_from(own.validity().not_after.timestamp() * 1_000).ok()).min()
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tls").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Credentials {
    fn load(directory: &Path, name: &str) -> Result<Credentials> {
        let authorities_path = directory.join(format!("{AUTHORITY}.pem"));
        let authorities = read::<CertificateDer>(&authorities_path, "certificate")?;
        let mut roots = RootCertStore::empty();
        for certificate in &authorities {
            roots.add(certificate.clone()).with_context(|| format!("{} is invalid", authorities_path.display()))?;
        }
        let chain_path = directory.join(format!("{name}.pem"));
        let key_path = directory.join(format!("{name}.key"));
        let chain = read::<CertificateDer>(&chain_path, "certificate")?;
        let key = read::<PrivateKeyDer>(&key_path, "private key")?.remove(0);
        let mismatch = || format!("cannot use {} as the key of {}", key_path.display(), chain_path.display());

        #[allow(deprecated, reason = "the provider with post-quantum key exchange takes minutes to build")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots.clone()), provider.clone()).build()?;
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier.clone())
            .with_single_cert(chain.clone(), key.clone_key())
            .with_context(mismatch)?;
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain.clone(), key)
            .with_context(mismatch)?;
        // A resumed session shows no certificate, and so would outlast it.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        client.resumption = Resumption::disabled();
        let connector = Arc::new(client).into();
        let acceptor = Arc::new(server).into();
        Ok(Credentials { authorities, chain, verifier, connector, acceptor, read_at: Instant::now() })
    }
}

/// Whether a certificate, whose signature was verified, is for this name.
pub(crate) fn is_for(certificate: &CertificateDer<'_>, name: &str) -> bool {
    let Ok(certificate) = ParsedCertificate::try_from(certificate) else { return false };
    ServerName::try_from(name).is_ok_and(|name| rustls::client::verify_server_name(&certificate, &name).is_ok())
}

/// The first DNS name of a certificate.
pub(crate) fn name_in(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    parsed.subject_alternative_name().ok()??.value.general_names.iter().find_map(|name| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        _ => None,
    })
}
