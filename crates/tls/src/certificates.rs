//! The certificates of a port, loaded from files and reloaded when the files change.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError as Rejection, ClientConfig, Error, RootCertStore, ServerConfig};
use time::OffsetDateTime;

use crate::Subject;
use crate::config::{client, cryptography, server, signed, signed_for_client};
use crate::expiry::{Expiry, ends};
use crate::pem::{self, read_pem};

/// The interval at which the files are polled. A change is applied after two identical polls, so
/// that half-written files are not loaded.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Polls between expiry warnings: one day.
const POLLS_PER_WARNING: u32 = 43_200;
/// The remaining validity below which a warning is logged.
const EXPIRES_SOON: time::Duration = time::Duration::days(30);

/// The PEM files of a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Files {
    /// The certificate, followed by any intermediates.
    pub cert: PathBuf,
    /// The private key.
    pub key: PathBuf,
    /// The policy for client certificates.
    pub clients: Clients,
}

/// The policy for client certificates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Clients {
    /// Do not request client certificates.
    Unknown,
    /// Verify a client certificate against this CA if one is presented.
    Optional(PathBuf),
    /// Require a certificate from this CA, on incoming and outgoing connections (mutual TLS).
    Required(PathBuf),
}

impl Clients {
    /// Returns the file of the trusted CAs.
    #[must_use]
    pub fn authority(&self) -> Option<&Path> {
        match self {
            Self::Unknown => None,
            Self::Optional(path) | Self::Required(path) => Some(path),
        }
    }
}

/// The current certificates of a port.
#[derive(Debug)]
pub struct Certificates {
    files: Files,
    /// The required subject. If set, the certificate must also be signed by the cluster's CA.
    owner: Option<Subject>,
    first: Contents,
    current: RwLock<Loaded>,
}

/// The TLS configuration of a port.
#[derive(Debug, Clone)]
pub struct PortTls {
    /// The port's certificate and trusted CAs.
    pub certificates: Arc<Certificates>,
    /// The cluster name. A certificate for another cluster is rejected, even from the same CA.
    pub cluster: String,
    /// Also accept plain text, while a cluster migrates to TLS.
    pub is_plain_allowed: bool,
}

/// The result of the latest poll.
pub(crate) struct Seen {
    last: Result<Contents, CertificateError>,
    /// The contents were loaded at start-up or seen by two consecutive polls.
    is_settled: bool,
}

/// The contents of the files.
#[derive(Clone, PartialEq, Eq)]
struct Contents {
    cert: String,
    key: String,
    authority: Option<String>,
}

#[derive(Debug)]
struct Loaded {
    server: Arc<ServerConfig>,
    client: Option<Arc<ClientConfig>>,
    chain: Vec<CertificateDer<'static>>,
    /// The expiry of the first certificate.
    ends: OffsetDateTime,
    expiry: Expiry,
    /// The reason why the extended key usage does not permit this port's use of the certificate.
    misuse: Option<&'static str>,
}

/// The reason why certificates cannot be used. It never includes the content of a file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// A file is unreadable or invalid.
    #[error("{}: {why}", printable(.path))]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        why: String,
    },
    /// The certificate has the wrong subject.
    #[error("{} is the certificate of {found}, not of {expected}", .path.display())]
    Owner {
        /// The certificate.
        path: PathBuf,
        /// The actual subject.
        found: String,
        /// The required subject.
        expected: Subject,
    },
    /// The certificate is signed by another CA.
    #[error("{} is not signed by the CA in {}", .cert.display(), .authority.display())]
    Foreign {
        /// The certificate.
        cert: PathBuf,
        /// The expected CA.
        authority: PathBuf,
    },
    /// Peers would reject the certificate.
    #[error("{} {why}", .cert.display())]
    Rejected {
        /// The certificate.
        cert: PathBuf,
        /// The cause.
        why: &'static str,
    },
}

impl Certificates {
    /// Loads the files. `owner` is the required subject of a cluster certificate.
    ///
    /// # Errors
    /// If a file is unreadable or invalid.
    pub fn read(files: Files, owner: Option<Subject>) -> Result<Self, CertificateError> {
        let first = Contents::read(&files)?;
        let loaded = Loaded::of(&first, &files, owner.as_ref())?;
        loaded.warn(&files.cert);
        Ok(Self { files, owner, first, current: RwLock::new(loaded) })
    }

    /// Returns the expiry of the current certificates.
    pub fn expiry(&self) -> Expiry {
        self.current.read().expiry
    }

    /// Returns true if a CA in this file has signed the current certificate.
    pub fn is_signed_by(&self, authority: &Path) -> bool {
        let roots = read_pem(authority).and_then(|text| pem::roots(&text, authority));
        let chain = &self.current.read().chain;
        roots.is_ok_and(|roots| signed(chain, &roots, &cryptography(), UnixTime::now()).is_ok())
    }

    /// Reloads the files whenever they change. Never returns.
    pub async fn follow(&self) {
        let mut seen = self.seen();
        let mut polls = 0_u32;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            self.poll(&mut seen).await;
            polls = polls.wrapping_add(1);
            if polls.is_multiple_of(POLLS_PER_WARNING) {
                self.current.read().warn(&self.files.cert);
            }
        }
    }

    /// Reloads the files now. If they are invalid, logs an error and keeps the current certificates.
    pub async fn reload(&self) {
        let files = self.files.clone();
        if let Ok(contents) = tokio::task::spawn_blocking(move || Contents::read(&files)).await {
            self.replace(&contents);
        }
    }

    pub(crate) fn seen(&self) -> Seen {
        Seen { last: Ok(self.first.clone()), is_settled: true }
    }

    /// Polls the files once.
    pub(crate) async fn poll(&self, seen: &mut Seen) {
        let files = self.files.clone();
        let reading = tokio::task::spawn_blocking(move || Contents::read(&files));
        // This fails only when the runtime shuts down.
        let Ok(found) = reading.await else { return };
        if found != seen.last {
            *seen = Seen { last: found, is_settled: false };
        } else if !seen.is_settled {
            seen.is_settled = true;
            self.replace(&seen.last);
        }
    }

    fn replace(&self, contents: &Result<Contents, CertificateError>) {
        let loaded = contents.as_ref().map_err(Clone::clone);
        let loaded =
            loaded.and_then(|contents| Loaded::of(contents, &self.files, self.owner.as_ref()));
        let loaded = loaded.and_then(|loaded| match (loaded.flaw(), self.current.read().flaw()) {
            (Some(why), None) => {
                Err(CertificateError::Rejected { cert: self.files.cert.clone(), why })
            }
            _ => Ok(loaded),
        });
        let cert = self.files.cert.display();
        match loaded {
            Ok(loaded) => {
                tracing::info!(%cert, expires = %loaded.ends.date(), "reloaded certificates; new connections use them");
                loaded.warn(&self.files.cert);
                *self.current.write() = loaded;
            }
            Err(why) => {
                tracing::error!(%cert, %why, "the changed certificates cannot be used; keeping the previous ones");
            }
        }
    }

    /// Returns the configuration for incoming connections.
    pub(crate) fn server(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current.read().server)
    }

    /// Returns the configuration for outgoing connections, which only mutual TLS has.
    pub(crate) fn client(&self) -> Option<Arc<ClientConfig>> {
        self.current.read().client.clone()
    }
}

impl Contents {
    fn read(files: &Files) -> Result<Self, CertificateError> {
        let authority = files.clients.authority().map(read_pem).transpose()?;
        Ok(Self { cert: read_pem(&files.cert)?, key: read_pem(&files.key)?, authority })
    }
}

impl fmt::Debug for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Never print the key.
        f.debug_struct("Contents").finish_non_exhaustive()
    }
}

impl Loaded {
    fn of(
        contents: &Contents,
        files: &Files,
        owner: Option<&Subject>,
    ) -> Result<Self, CertificateError> {
        let provider = Arc::new(cryptography());
        let chain = pem::certificates(&contents.cert, &files.cert)?;
        let key = pem::private_key(&contents.key, &files.key)?;
        pem::check_pair(&chain, &files.cert, &key, &files.key, &provider)?;
        check_owner(&chain, &files.cert, owner)?;

        let (mut authorities, mut roots, mut misuse) = (Vec::new(), None, None);
        if let Some((text, path)) = contents.authority.as_ref().zip(files.clients.authority()) {
            authorities = pem::certificates(text, path)?;
            let trusted = pem::roots(text, path)?;
            if matches!(files.clients, Clients::Required(_)) || owner.is_some() {
                misuse = check_chain(&chain, &trusted, &provider, files, path)?;
            }
            roots = Some(trusted);
        }
        // A node would run without ever joining its cluster.
        if let Some(why) = misuse.filter(|_| owner.is_some()) {
            return Err(CertificateError::Rejected { cert: files.cert.clone(), why });
        }

        let unusable = |error: Error| pem::invalid(&files.cert, error.to_string());
        let server = server(&files.clients, roots.clone(), &chain, key.clone_key(), &provider);
        let client = match (&files.clients, roots) {
            (Clients::Required(_), Some(roots)) => {
                Some(client(roots, &chain, key, &provider).map_err(unusable)?)
            }
            _ => None,
        };
        let ends = ends(&chain).unwrap_or(OffsetDateTime::UNIX_EPOCH);
        let expiry = Expiry::of(&chain, &authorities);
        Ok(Self { server: server.map_err(unusable)?, client, chain, ends, expiry, misuse })
    }

    /// Returns the reason why peers would reject the certificate, if any.
    fn flaw(&self) -> Option<&'static str> {
        if self.ends <= OffsetDateTime::now_utc() { Some("has expired") } else { self.misuse }
    }

    /// Logs a warning if the certificate expires soon, or an error if it has expired.
    fn warn(&self, cert: &Path) {
        let cert = cert.display();
        let left = self.ends - OffsetDateTime::now_utc();
        if left.is_negative() {
            tracing::error!(%cert, expired = %self.ends.date(), "the certificate has expired and is being rejected; replace the file, no restart is needed");
        } else if left < EXPIRES_SOON {
            tracing::warn!(%cert, expires = %self.ends.date(), "the certificate expires soon; replace the file, no restart is needed");
        }
    }
}

/// Hides a "path" that is really PEM text, as when a variable holds the key instead of its file.
fn printable(path: &Path) -> String {
    let text = path.display().to_string();
    if text.contains("-----") { "PEM text given instead of a file name".to_owned() } else { text }
}

fn check_owner(
    chain: &[CertificateDer<'_>],
    path: &Path,
    owner: Option<&Subject>,
) -> Result<(), CertificateError> {
    let Some(expected) = owner else { return Ok(()) };
    let found = chain.first().map(Subject::all).unwrap_or_default();
    if found.contains(expected) {
        return Ok(());
    }
    let found: Vec<String> = found.iter().map(Subject::to_string).collect();
    let found = if found.is_empty() { "no node".to_owned() } else { found.join(" and ") };
    Err(CertificateError::Owner { path: path.to_owned(), found, expected: expected.clone() })
}

/// Rejects a certificate from another CA, and returns the problem with its key usage, if any. An
/// expired certificate is tolerated, because it can be renewed without a restart.
fn check_chain(
    chain: &[CertificateDer<'_>],
    roots: &RootCertStore,
    provider: &Arc<CryptoProvider>,
    files: &Files,
    authority: &Path,
) -> Result<Option<&'static str>, CertificateError> {
    let now = UnixTime::now();
    let as_server = signed(chain, roots, provider, now);
    let as_client = match files.clients {
        Clients::Required(_) => signed_for_client(chain, roots, provider, now),
        Clients::Optional(_) | Clients::Unknown => Ok(()),
    };

    if let Err(Error::InvalidCertificate(Rejection::UnknownIssuer | Rejection::BadSignature)) =
        as_server
    {
        let (cert, authority) = (files.cert.clone(), authority.to_owned());
        return Err(CertificateError::Foreign { cert, authority });
    }
    if let Err(Error::InvalidCertificate(
        Rejection::UnsupportedSignatureAlgorithmContext { .. }
        | Rejection::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
    )) = as_server
    {
        let why = "the certificate is signed with an unsupported algorithm, such as ECDSA P-521 or \
                   SHA-1. Use a CA with ECDSA P-256 or P-384, Ed25519 or RSA, and SHA-256";
        return Err(pem::invalid(&files.cert, why));
    }
    let is_misuse = |result: &Result<(), Error>| {
        let misuse = Rejection::InvalidPurpose;
        matches!(result, Err(Error::InvalidCertificate(Rejection::InvalidPurposeContext { .. })))
            || *result == Err(Error::InvalidCertificate(misuse))
    };
    Ok(if is_misuse(&as_server) {
        Some("lacks the extended key usage serverAuth; a node needs serverAuth and clientAuth")
    } else if is_misuse(&as_client) {
        Some("lacks the extended key usage clientAuth, which a node needs to connect to its peers")
    } else {
        None
    })
}
