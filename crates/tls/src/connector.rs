//! TLS for API clients: verifies the host name and presents no certificate.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::certificates::CertificateError;
use crate::config::cryptography;
use crate::pem::{read_pem, roots};
use crate::stream::{TlsStream, Transport};

/// The client side of TLS, for clients that implement HTTP/1.1 themselves.
#[derive(Debug, Clone)]
pub struct Connector(Arc<ClientConfig>);

impl Connector {
    /// Creates a connector that trusts only the CAs in a PEM file.
    ///
    /// # Errors
    /// If the file is unreadable or has no usable certificate.
    pub fn trusting(authority: &Path) -> Result<Self, CertificateError> {
        let roots = roots(&read_pem(authority)?, authority)?;
        let builder = ClientConfig::builder_with_provider(Arc::new(cryptography()));
        let builder = builder.with_safe_default_protocol_versions().map_err(|error| {
            CertificateError::File { path: authority.to_owned(), why: error.to_string() }
        })?;
        Ok(Self(Arc::new(builder.with_root_certificates(roots).with_no_client_auth())))
    }

    /// Performs the handshake with `host`, a name or an IP address. The caller applies the timeout.
    ///
    /// # Errors
    /// If the server disconnects, or its certificate is untrusted or not valid for `host`.
    pub async fn connect(&self, host: &str, tcp: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(Arc::clone(&self.0));
        connector.connect(name, Transport(tcp)).await.map(TlsStream::new)
    }
}
