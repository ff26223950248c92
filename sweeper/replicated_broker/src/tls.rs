//! Mutual TLS. One certificate authority signs for the cluster, and a member's certificate has the member's name.

use anyhow::{Context, Result, ensure};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use tokio_rustls::{TlsAcceptor, TlsConnector};

const AUTHORITY: &str = "ca";

/// The credentials of one member or client.
#[derive(Clone)]
pub struct Tls {
    pub(crate) connector: TlsConnector,
    pub(crate) acceptor: TlsAcceptor,
}

fn read<T: PemObject>(path: &Path) -> Result<Vec<T>> {
    let items = T::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let items = items.with_context(|| format!("cannot read {}", path.display()))?;
    ensure!(!items.is_empty(), "{} has no certificate or key", path.display());
    Ok(items)
}

impl Tls {
    /// Reads `ca.pem`, `NAME.pem` and `NAME.key`.
    pub fn load(directory: &Path, name: &str) -> Result<Tls> {
        let mut roots = RootCertStore::empty();
        for certificate in read(&directory.join(format!("{AUTHORITY}.pem")))? {
            roots.add(certificate)?;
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
            .with_client_auth_cert(chain, key)?;
        Ok(Tls { connector: Arc::new(client).into(), acceptor: Arc::new(server).into() })
    }
}

/// Whether a certificate, whose signature was verified, is for this name.
pub fn is_for(certificate: &CertificateDer<'_>, name: &str) -> bool {
    let Ok(certificate) = ParsedCertificate::try_from(certificate) else { return false };
    ServerName::try_from(name).is_ok_and(|name| rustls::client::verify_server_name(&certificate, &name).is_ok())
}

/// A name serves as a file name and as the DNS name of a certificate.
pub fn parse_name(name: &str) -> Result<String> {
    let is_label = name.len() <= 20 && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    ensure!(
        is_label && name != AUTHORITY && matches!(ServerName::try_from(name), Ok(ServerName::DnsName(_))),
        "a name has up to 20 lowercase letters, digits and inner hyphens, and is neither a number nor {AUTHORITY:?}"
    );
    Ok(name.to_owned())
}

/// Creates a directory with a new authority, and a certificate and key for each name. The authority's key is not kept.
pub fn generate_certificates(directory: &Path, names: &[String]) -> Result<()> {
    std::fs::create_dir(directory).with_context(|| format!("cannot create {}", directory.display()))?;
    let write = |file: String, mode: u32, text: String| {
        let mut file =
            std::fs::File::options().write(true).create(true).truncate(true).mode(mode).open(directory.join(file))?;
        file.write_all(text.as_bytes())
    };
    let mut parameters = CertificateParams::default();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.distinguished_name.push(DnType::CommonName, AUTHORITY);
    let authority = CertifiedIssuer::self_signed(parameters, KeyPair::generate()?)?;
    write(format!("{AUTHORITY}.pem"), 0o644, authority.pem())?;
    for name in names {
        let key = KeyPair::generate()?;
        let mut parameters = CertificateParams::new([name.clone()])?;
        parameters.distinguished_name.push(DnType::CommonName, name);
        write(format!("{name}.pem"), 0o644, parameters.signed_by(&key, &authority)?.pem())?;
        write(format!("{name}.key"), 0o600, key.serialize_pem())?;
    }
    Ok(())
}
