//! Issues a cluster's CA, node certificates and client certificates, all with ECDSA P-256.

use std::net::IpAddr;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use time::{Duration, OffsetDateTime};

use crate::{InvalidSubject, Role, Subject};

/// Certificates are backdated by this much to allow for clock skew.
const CLOCK_SKEW: Duration = Duration::HOUR;

/// A certificate and its key, as PEM.
#[derive(Debug, Clone)]
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// The private key.
    pub key: String,
}

/// A subject alternative name of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// An IP address.
    Ip(IpAddr),
    /// A DNS name.
    Name(String),
}

/// A cluster's certificate authority.
#[derive(Debug)]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// The cluster name.
    pub cluster: String,
}

/// A failure to issue a certificate.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// The CA certificate was not issued by RateQueue.
    #[error("the certificate is not that of a cluster's CA")]
    NoAuthority,
    /// The CA's key is invalid. The parser's own message is dropped because it may quote the key.
    #[error("the private key is not valid PEM in PKCS #8 format")]
    Key,
    /// The key would sign certificates that the CA certificate does not verify.
    #[error("the private key belongs to another CA than the certificate")]
    OtherKey,
    /// The name of the cluster or the client is invalid.
    #[error(transparent)]
    Name(#[from] InvalidSubject),
    /// The CA certificate is corrupt, or a host name is invalid.
    #[error(transparent)]
    Certificate(#[from] rcgen::Error),
}

/// Generates the CA of a cluster.
///
/// # Errors
/// If the cluster name is invalid.
pub fn authority(cluster: &str, days: u32) -> Result<Issued, IssueError> {
    let key = new_key()?;
    let subject = Subject { cluster: cluster.to_owned(), role: Role::Authority };
    let mut params = params(&subject, days)?;
    // Distinguishes two CAs of one cluster during a rotation.
    let mark: String =
        key.public_key_raw().iter().skip(1).take(4).map(|byte| format!("{byte:02x}")).collect();
    params.distinguished_name.push(DnType::CommonName, format!("{cluster} CA {mark}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(Issued { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
}

impl Authority {
    /// Loads a CA from its PEM certificate and key. While a CA is being replaced, the text may have
    /// several certificates, and the key selects one.
    ///
    /// # Errors
    /// If they are not those of a cluster's CA.
    pub fn read(certificate: &str, key: &str) -> Result<Self, IssueError> {
        let all = CertificateDer::pem_slice_iter(certificate.as_bytes()).map_while(Result::ok);
        let authorities: Vec<_> = all
            .filter_map(|der| Some((Subject::of(&der)?, der)))
            .filter(|(subject, _)| subject.role == Role::Authority)
            .collect();
        if authorities.is_empty() {
            return Err(IssueError::NoAuthority);
        }
        let key = KeyPair::from_pem(key).map_err(|_| IssueError::Key)?;
        let has_key = |der: &CertificateDer<'_>| {
            x509_parser::parse_x509_certificate(der).is_ok_and(|(_, parsed)| {
                *parsed.public_key().subject_public_key.data == *key.public_key_raw()
            })
        };
        let (subject, der) =
            authorities.into_iter().find(|(_, der)| has_key(der)).ok_or(IssueError::OtherKey)?;
        let issuer = Issuer::from_ca_cert_der(&der, key)?;
        Ok(Self { issuer, cluster: subject.cluster })
    }

    /// Issues the certificate of a node with these host names, for use as a server and as a client.
    ///
    /// # Errors
    /// If a name is invalid.
    pub fn node(&self, id: u64, places: &[Place], days: u32) -> Result<Issued, IssueError> {
        self.shared(id, &[], places, days)
    }

    /// Issues one certificate for the node `id` and the nodes `others`.
    ///
    /// # Errors
    /// If a name is invalid.
    pub fn shared(
        &self,
        id: u64,
        others: &[u64],
        places: &[Place],
        days: u32,
    ) -> Result<Issued, IssueError> {
        let mut params = params(&Subject::node(&self.cluster, id), days)?;
        for other in others {
            let uri = Subject::node(&self.cluster, *other).to_string();
            params.subject_alt_names.push(SanType::URI(uri.try_into()?));
        }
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

    /// Issues a client certificate.
    ///
    /// # Errors
    /// If the name is invalid.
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

    let begins = OffsetDateTime::now_utc() - CLOCK_SKEW;
    let mut params = CertificateParams::default();
    params.distinguished_name = name;
    params.not_before = begins;
    params.not_after = begins + Duration::days(days.into());
    params.subject_alt_names = vec![SanType::URI(subject.checked()?.to_string().try_into()?)];
    Ok(params)
}

/// rcgen defaults to P-384, whose signatures add milliseconds to each handshake.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}
