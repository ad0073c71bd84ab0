//! rustls configurations for servers and peers.

use std::sync::Arc;

use rustls::CipherSuite::TLS13_AES_128_GCM_SHA256;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::ring::kx_group;
use rustls::crypto::{CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError as Rejection, ClientConfig, DigitallySignedStruct, Error, RootCertStore,
    ServerConfig, SignatureScheme,
};

use crate::Clients;

/// Returns the cryptography provider of all connections.
///
/// AES-128 is preferred to AES-256: it is cheaper per record and equally safe from brute force.
///
/// P-384 key exchange is omitted. rustls servers prefer it whenever the client supports it, which
/// costs many times as much CPU as X25519 and most clients another round trip. RFC 8446 (9.1)
/// requires every client to support P-256.
#[expect(deprecated, reason = "it lacks post-quantum algorithms, and the other one needs cmake")]
#[must_use]
pub fn cryptography() -> CryptoProvider {
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1];
    let mut provider = CryptoProvider { kx_groups, ..ring::default_provider() };
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != TLS13_AES_128_GCM_SHA256);
    provider
}

/// Builds the server configuration of a port.
pub(crate) fn server(
    clients: &Clients,
    roots: Option<RootCertStore>,
    chain: &[CertificateDer<'static>],
    key: PrivateKeyDer<'static>,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<ServerConfig>, Error> {
    let builder = ServerConfig::builder_with_provider(Arc::clone(provider));
    let is_required = matches!(clients, Clients::Required(_));
    let builder = if is_required {
        builder.with_protocol_versions(&[&rustls::version::TLS13])?
    } else {
        builder.with_safe_default_protocol_versions()?
    };

    let builder = match roots {
        None => builder.with_no_client_auth(),
        Some(roots) => {
            builder.with_client_cert_verifier(client_verifier(roots, provider, is_required)?)
        }
    };

    let mut config = builder.with_single_cert(chain.to_vec(), key)?;
    // Many clients list AES-256 first.
    config.ignore_client_order = true;
    if is_required {
        // Peers connect rarely, so verify the certificate every time instead of resuming sessions.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    } else {
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    }
    Ok(Arc::new(config))
}

/// Builds a verifier for client certificates signed by these CAs.
fn client_verifier(
    roots: RootCertStore,
    provider: &Arc<CryptoProvider>,
    is_required: bool,
) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(provider));
    let verifier = if is_required { verifier } else { verifier.allow_unauthenticated() };
    verifier.build().map_err(|error| Error::General(error.to_string()))
}

/// Builds the configuration for connecting to peers.
pub(crate) fn client(
    roots: RootCertStore,
    chain: &[CertificateDer<'static>],
    key: PrivateKeyDer<'static>,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<ClientConfig>, Error> {
    let verifier = Arc::new(SignedByAuthority { roots, provider: Arc::clone(provider) });
    let mut config = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_auth_cert(chain.to_vec(), key)?;
    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    Ok(Arc::new(config))
}

/// Verifies a server certificate against these CAs.
pub(crate) fn signed(
    chain: &[CertificateDer<'_>],
    roots: &RootCertStore,
    provider: &CryptoProvider,
    now: UnixTime,
) -> Result<(), Error> {
    let (leaf, intermediates) =
        chain.split_first().ok_or(Error::InvalidCertificate(Rejection::BadEncoding))?;
    let leaf = ParsedCertificate::try_from(leaf)?;
    let algorithms = provider.signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(&leaf, roots, intermediates, now, algorithms)
}

/// Verifies a client certificate against these CAs.
pub(crate) fn signed_for_client(
    chain: &[CertificateDer<'_>],
    roots: &RootCertStore,
    provider: &Arc<CryptoProvider>,
    now: UnixTime,
) -> Result<(), Error> {
    let (leaf, intermediates) =
        chain.split_first().ok_or(Error::InvalidCertificate(Rejection::BadEncoding))?;
    let verifier = client_verifier(roots.clone(), provider, true)?;
    verifier.verify_client_cert(leaf, intermediates, now).map(drop)
}

/// Accepts any certificate that the CA has signed. The peer link checks the subject after the
/// handshake, when it can report a mismatch to the peer.
#[derive(Debug)]
struct SignedByAuthority {
    roots: RootCertStore,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for SignedByAuthority {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain: Vec<_> = std::iter::once(end_entity)
            .chain(intermediates)
            .map(|one| one.as_ref().into())
            .collect();
        signed(&chain, &self.roots, &self.provider, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, cert, dss, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, cert, dss, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
