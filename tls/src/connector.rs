//! Secures streams as a caller of the API: it shows no certificate, and checks the host's name.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::certificates::{CertificateError, read, roots};
use crate::config::cryptography;
use crate::stream::{TlsStream, Transport};

/// The client side of TLS, for callers that speak HTTP/1.1 themselves.
#[derive(Debug, Clone)]
pub struct Connector(Arc<ClientConfig>);

impl Connector {
    /// A connector that believes the authorities in a PEM file, and no others.
    ///
    /// # Errors
    /// When the file cannot be read, or has no usable certificate.
    pub fn trusting(authority: &Path) -> Result<Self, CertificateError> {
        let roots = roots(&read(authority)?, authority)?;
        let builder = ClientConfig::builder_with_provider(Arc::new(cryptography()));
        let builder = builder.with_safe_default_protocol_versions().map_err(|error| {
            CertificateError::File { path: authority.to_owned(), why: error.to_string() }
        })?;
        Ok(Self(Arc::new(builder.with_root_certificates(roots).with_no_client_auth())))
    }

    /// Secures a stream to `host`, a name or an IP address. The caller bounds its time.
    ///
    /// # Errors
    /// When the other side breaks off, or its certificate is not trusted or not for this host.
    pub async fn connect(&self, host: &str, tcp: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(Arc::clone(&self.0));
        connector.connect(name, Transport(tcp)).await.map(TlsStream::new)
    }
}
