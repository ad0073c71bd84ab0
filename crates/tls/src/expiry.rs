//! The expiry of certificates.

use rustls::pki_types::CertificateDer;
use time::OffsetDateTime;
use x509_parser::certificate::X509Certificate;

/// The times at which a port's certificates expire, in Unix milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Expiry {
    /// The earliest expiry of the certificate and its intermediates.
    pub chain_ms: u64,
    /// The expiry of the trusted CA, if the port has one.
    pub ca_ms: Option<u64>,
}

impl Expiry {
    pub(crate) fn of(chain: &[CertificateDer<'_>], authorities: &[CertificateDer<'_>]) -> Self {
        let chain: Vec<_> = chain.iter().filter_map(parse).collect();
        let authorities: Vec<_> = authorities.iter().filter_map(parse).collect();
        // A bundle may keep retired CAs. The one that matters has signed the chain or, if none has,
        // lasts longest.
        let is_issuer = |ca: &X509Certificate<'_>| {
            chain.iter().any(|certificate| certificate.issuer() == ca.subject())
        };
        let ca = authorities.iter().map(|ca| (is_issuer(ca), unix_ms(ca))).max();
        let chain_ms = chain.iter().map(unix_ms).min().unwrap_or_default();
        Self { chain_ms, ca_ms: ca.map(|(_, ms)| ms) }
    }
}

/// Returns the expiry of the first certificate of a chain.
pub(crate) fn ends(chain: &[CertificateDer<'_>]) -> Option<OffsetDateTime> {
    Some(parse(chain.first()?)?.validity().not_after.to_datetime())
}

fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    x509_parser::parse_x509_certificate(certificate).ok().map(|(_, parsed)| parsed)
}

fn unix_ms(certificate: &X509Certificate<'_>) -> u64 {
    let ms = certificate.validity().not_after.timestamp().saturating_mul(1000);
    u64::try_from(ms).unwrap_or_default()
}
