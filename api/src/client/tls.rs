//! Certificate verification, and readable messages for TLS failures.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::CertificateError::{
    BadSignature, Expired, ExpiredContext, NotValidForName, NotValidForNameContext, Other,
    UnknownIssuer,
};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

use super::ClientError;

/// Gateways drop idle connections without notice, so an older one is not reused.
const IDLE_FOR: Duration = Duration::from_secs(60);

/// The certificate authorities that a client trusts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Trust {
    /// None, because no URL uses TLS. This avoids loading the system store, which is slow.
    Empty,
    /// The system store.
    System,
    /// Only these certificates.
    Only(Arc<[CertificateDer<'static>]>),
}

impl Trust {
    /// The default for these URLs.
    pub fn of_urls(urls: &[String]) -> Self {
        if urls.iter().any(|url| url.starts_with("https:")) { Self::System } else { Self::Empty }
    }

    /// Reads a PEM bundle.
    pub fn read(path: &Path) -> Result<Self, ClientError> {
        let invalid = |why: &dyn std::fmt::Display| {
            ClientError::Configuration(format!("CA file {}: {why}", path.display()))
        };
        let pem = ratequeue_input::file::read_pem(path).map_err(|error| invalid(&error))?;
        if ratequeue_input::file::is_der(&pem) {
            return Ok(Self::Only([CertificateDer::from(pem)].into()));
        }
        let found: Result<Arc<[_]>, _> = CertificateDer::pem_slice_iter(&pem).collect();
        // The parser's errors quote the file, which could be a private key given by mistake.
        match found.map_err(|_| invalid(&"malformed PEM"))? {
            found if found.is_empty() => Err(invalid(&"no certificate in PEM format found")),
            found => Ok(Self::Only(found)),
        }
    }

    pub fn http_client(&self, connect_timeout: Duration) -> Result<reqwest::Client, ClientError> {
        let provider = crypto_provider();

        // Proxy variables are meant for the internet, not for traffic between a worker and its nodes.
        let builder =
            reqwest::Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none());
        // The server sends newer event kinds only to clients that identify themselves.
        let builder = builder.user_agent(concat!("ratequeue-rust/", env!("CARGO_PKG_VERSION")));
        let builder = match self {
            Self::System => builder,
            Self::Empty => builder.tls_certs_only([]),
            Self::Only(trusted) => {
                let config = Verifier::new(trusted, &provider).and_then(|verifier| {
                    let builder = ClientConfig::builder_with_provider(provider);
                    let builder = builder.with_safe_default_protocol_versions()?.dangerous();
                    Ok(builder
                        .with_custom_certificate_verifier(Arc::new(verifier))
                        .with_no_client_auth())
                });
                builder.tls_backend_preconfigured(config.map_err(|error| {
                    ClientError::Configuration(format!("invalid CA certificate: {error}"))
                })?)
            }
        };
        let http = builder.connect_timeout(connect_timeout).pool_idle_timeout(IDLE_FOR).build();
        match http {
            // A minimal image has no system store, and `with_ca` may follow. Otherwise requests
            // fail with the advice to pass a CA.
            Err(_) if *self == Self::System => Self::Empty.http_client(connect_timeout),
            http => http.map_err(|error| ClientError::Configuration(reason(&error))),
        }
    }
}

#[expect(deprecated, reason = "ring lacks post-quantum algorithms, but aws-lc needs cmake")]
fn crypto_provider() -> Arc<CryptoProvider> {
    let mut ring = rustls::crypto::ring::default_provider();
    // Nodes prefer X25519. Offering another group first would add a round trip to the handshake.
    ring.kx_groups.sort_by_key(|group| group.name() != rustls::NamedGroup::X25519);
    // reqwest needs a process default. If the process already has one, that one stays in use.
    let _ = ring.clone().install_default();
    CryptoProvider::get_default().map_or_else(|| Arc::new(ring), Arc::clone)
}

/// Standard verification, except that a server may present a certificate from the CA file itself.
/// `openssl req -x509` marks its self-signed certificates as CAs, which webpki rejects for servers
/// and curl accepts.
#[derive(Debug)]
struct Verifier {
    webpki: Arc<WebPkiServerVerifier>,
    trusted: Arc<[CertificateDer<'static>]>,
}

impl Verifier {
    fn new(
        trusted: &Arc<[CertificateDer<'static>]>,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, Box<dyn std::error::Error>> {
        let mut roots = RootCertStore::empty();
        for certificate in trusted.iter() {
            roots.add(certificate.clone())?;
        }
        let webpki =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider))
                .build()?;
        Ok(Self { webpki, trusted: Arc::clone(trusted) })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.webpki.verify_server_cert(leaf, chain, name, ocsp, now) {
            // webpki checks the validity period before the CA flag, so only the name is left.
            Err(Error::InvalidCertificate(why))
                if is_ca_as_leaf(&why) && self.trusted.iter().any(|known| **known == **leaf) =>
            {
                verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            result => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}

fn is_ca_as_leaf(error: &CertificateError) -> bool {
    // rustls has no variant for this error of webpki.
    matches!(error, Other(other) if other.to_string().contains("CaUsedAsEndEntity"))
}

fn root_cause(error: &reqwest::Error) -> &(dyn std::error::Error + 'static) {
    let mut cause: &dyn std::error::Error = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause
}

/// Describes the root cause of an error, with a fix if it is a common TLS problem.
pub(super) fn reason(error: &reqwest::Error) -> String {
    let cause = root_cause(error);
    tls_error(cause).and_then(advice).map_or_else(|| cause.to_string(), str::to_owned)
}

pub(super) fn is_certificate_error(error: &reqwest::Error) -> bool {
    matches!(tls_error(root_cause(error)), Some(Error::InvalidCertificate(_)))
}

/// Finds a TLS error inside any number of I/O errors.
fn tls_error<'a>(cause: &'a (dyn std::error::Error + 'static)) -> Option<&'a Error> {
    match cause.downcast_ref::<io::Error>() {
        Some(outer) => tls_error(outer.get_ref()?),
        None => cause.downcast_ref(),
    }
}

fn advice(error: &Error) -> Option<&'static str> {
    if matches!(error, Error::InvalidMessage(_)) {
        return Some("the node does not speak TLS: use an http:// URL");
    }

    let Error::InvalidCertificate(why) = error else { return None };
    if matches!(why, UnknownIssuer | BadSignature) || is_ca_as_leaf(why) {
        Some(
            "the node's certificate is signed by an untrusted CA: pass the cluster's ca.crt with --ca or RATEQUEUE_CA",
        )
    } else if matches!(why, Expired | ExpiredContext { .. }) {
        Some("the node's certificate has expired: renew it with `ratequeue cert node`")
    } else if matches!(why, NotValidForName | NotValidForNameContext { .. }) {
        Some(
            "the node's certificate is not valid for this host: use a name that it lists, or reissue it with `ratequeue cert node --host NAME`",
        )
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

    use super::*;

    /// A certificate like one from `openssl req -x509`, valid until the start of `year`.
    fn self_signed(year: i32) -> CertificateDer<'static> {
        let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(year, 1, 1);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    #[test]
    fn accepts_a_self_signed_ca_only_if_trusted_unexpired_and_issued_for_the_host() {
        let (valid, expired, unknown) = (self_signed(3000), self_signed(2000), self_signed(3000));
        let verifier =
            Verifier::new(&Arc::from([valid.clone(), expired.clone()]), &crypto_provider())
                .unwrap();
        let accepts = |certificate, host: &'static str| {
            let host = ServerName::try_from(host).unwrap();
            verifier.verify_server_cert(certificate, &[], &host, &[], UnixTime::now()).is_ok()
        };
        assert!(accepts(&valid, "localhost"));
        assert!(!accepts(&valid, "other"));
        assert!(!accepts(&expired, "localhost"));
        assert!(!accepts(&unknown, "localhost"));
    }
}
