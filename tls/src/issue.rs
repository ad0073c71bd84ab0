//! Certificates for a cluster: its authority, and what that signs. ECDSA P-256.

use std::net::IpAddr;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use time::{Duration, OffsetDateTime};

use crate::{InvalidSubject, Role, Subject};

/// So much earlier a certificate begins than it is made: clocks differ.
const CLOCKS_DIFFER: Duration = Duration::HOUR;

/// A certificate and its key, as PEM.
#[derive(Debug, Clone)]
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// Its private key.
    pub key: String,
}

/// Where a node is found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// At an address.
    Ip(IpAddr),
    /// Under a DNS name.
    Name(String),
}

/// Signs certificates.
#[derive(Debug)]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// The cluster that it stands for.
    pub cluster: String,
}

/// Why a certificate is not made.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// The certificate of the authority is none of ours.
    #[error("it is not the certificate of a cluster's CA")]
    NoAuthority,
    /// The name of a cluster or a client.
    #[error(transparent)]
    Name(#[from] InvalidSubject),
    /// A file is damaged, or a name cannot be in a certificate.
    #[error(transparent)]
    Certificate(#[from] rcgen::Error),
}

/// Makes the authority of a cluster.
///
/// # Errors
/// When the name of the cluster cannot be in a certificate.
pub fn authority(cluster: &str, days: u32) -> Result<Issued, IssueError> {
    let key = new_key()?;
    let subject = Subject { cluster: cluster.to_owned(), role: Role::Authority };
    let mut params = params(&subject, days)?;
    // So that two authorities of a cluster are told apart, as when one takes over from the other.
    let mark: String =
        key.public_key_raw().iter().skip(1).take(4).map(|byte| format!("{byte:02x}")).collect();
    params.distinguished_name.push(DnType::CommonName, format!("{cluster} CA {mark}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(Issued { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
}

impl Authority {
    /// The authority of which this is the certificate and the key.
    ///
    /// # Errors
    /// When they are not those of one.
    pub fn read(certificate: &str, key: &str) -> Result<Self, IssueError> {
        let der = CertificateDer::from_pem_slice(certificate.as_bytes());
        let subject = der.ok().and_then(|der| Subject::of(&der)).ok_or(IssueError::NoAuthority)?;
        if subject.role != Role::Authority {
            return Err(IssueError::NoAuthority);
        }
        let issuer = Issuer::from_ca_cert_pem(certificate, KeyPair::from_pem(key)?)?;
        Ok(Self { issuer, cluster: subject.cluster })
    }

    /// Makes the certificate of a node, which is found at these places. It serves callers and
    /// other nodes, and shows it to the nodes that it calls.
    ///
    /// # Errors
    /// When a name cannot be in a certificate.
    pub fn node(&self, id: u64, places: &[Place], days: u32) -> Result<Issued, IssueError> {
        let mut params = params(&Subject::node(&self.cluster, id), days)?;
        for place in places {
            params.subject_alt_names.push(match place {
                Place::Ip(ip) => SanType::IpAddress(*ip),
                Place::Name(name) => SanType::DnsName(name.as_str().try_into()?),
            });
        }
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(params)
    }

    /// Makes the certificate of a client.
    ///
    /// # Errors
    /// When its name cannot be in a certificate.
    pub fn client(&self, name: &str, days: u32) -> Result<Issued, IssueError> {
        let role = Role::Client(name.to_owned());
        let mut params = params(&Subject { cluster: self.cluster.clone(), role }, days)?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(params)
    }

    pub(crate) fn sign(&self, mut params: CertificateParams) -> Result<Issued, IssueError> {
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        let key = new_key()?;
        Ok(Issued {
            certificate: params.signed_by(&key, &self.issuer)?.pem(),
            key: key.serialize_pem(),
        })
    }
}

fn params(subject: &Subject, days: u32) -> Result<CertificateParams, IssueError> {
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, "RateQueue");
    name.push(
        DnType::CommonName,
        match &subject.role {
            Role::Authority => format!("{} CA", subject.cluster),
            Role::Node(id) => format!("{} node {id}", subject.cluster),
            Role::Client(client) => client.clone(),
        },
    );

    let begins = OffsetDateTime::now_utc() - CLOCKS_DIFFER;
    let mut params = CertificateParams::default();
    params.distinguished_name = name;
    params.not_before = begins;
    params.not_after = begins + Duration::days(days.into());
    params.subject_alt_names = vec![SanType::URI(subject.checked()?.to_string().try_into()?)];
    Ok(params)
}

/// The library's own choice is P-384, whose signatures cost each handshake milliseconds.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}
