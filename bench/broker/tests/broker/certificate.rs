//! A self-signed certificate for localhost, and a client that trusts it.

use rustls::pki_types::ServerName;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig, StreamOwned};
use std::fs::Permissions;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use strandline_broker::net::tls;

/// The paths of the PEM files.
pub(crate) struct Certificate {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// Generates a certificate and its key in this directory.
pub(crate) fn create(dir: &Path) -> Certificate {
    let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
    let generated = rcgen::generate_simple_self_signed(names).expect("a certificate");
    let files = Certificate { certificate: dir.join("certificate.pem"), key: dir.join("key.pem") };
    std::fs::write(&files.certificate, generated.cert.pem()).expect("written");
    std::fs::write(&files.key, generated.signing_key.serialize_pem()).expect("written");
    std::fs::set_permissions(&files.key, Permissions::from_mode(0o600)).expect("set");
    files
}

impl Certificate {
    pub(crate) fn server(&self) -> Arc<ServerConfig> {
        tls::load(&self.certificate, &self.key).expect("a pair").0
    }

    /// Opens a TLS connection to a server that has this certificate.
    pub(crate) fn connect(&self, address: SocketAddr) -> StreamOwned<ClientConnection, TcpStream> {
        StreamOwned::new(self.session(), TcpStream::connect(address).expect("a connection"))
    }

    /// A client session that trusts it.
    pub(crate) fn session(&self) -> ClientConnection {
        let mut roots = RootCertStore::empty();
        let pem = std::fs::read(&self.certificate).expect("a file");
        roots.add(rustls::pki_types::CertificateDer::from_pem_slice(&pem).expect("a certificate")).expect("a root");
        let config = ClientConfig::builder_with_provider(tls::provider())
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        let name = ServerName::try_from("127.0.0.1").expect("a name");
        ClientConnection::new(Arc::new(config), name).expect("a session")
    }
}
