//! The certificates of a port, loaded from files and reloaded when the files change.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::{CertificateError as Rejection, ClientConfig, Error, RootCertStore, ServerConfig};
use time::OffsetDateTime;

use crate::Subject;
use crate::config::{client, cryptography, server, signed, signed_for_client};

/// The interval at which the files are polled. A change is applied after two identical polls, so
/// that half-written files are not loaded.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Polls between expiry warnings: one day.
const POLLS_PER_WARNING: u32 = 43_200;
/// The remaining validity below which a warning is logged.
const EXPIRES_SOON: time::Duration = time::Duration::days(30);
/// The size limit of a file. One CA certificate takes about 600 bytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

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
    cert: Vec<u8>,
    key: Vec<u8>,
    authority: Option<Vec<u8>>,
}

#[derive(Debug)]
struct Loaded {
    server: Arc<ServerConfig>,
    client: Option<Arc<ClientConfig>>,
    ends: OffsetDateTime,
    /// The certificate's extended key usage does not permit this port's use of it.
    is_misused: bool,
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
    /// Peers would reject the new certificate, while the current one still works.
    #[error("{} {why}", .cert.display())]
    Worse {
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

    /// Returns the expiry of the current certificate in Unix milliseconds.
    pub fn ends_ms(&self) -> u64 {
        let ms = self.current.read().ends.unix_timestamp().saturating_mul(1000);
        u64::try_from(ms).unwrap_or_default()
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
                Err(CertificateError::Worse { cert: self.files.cert.clone(), why })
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
        let authority = match &files.clients {
            Clients::Unknown => None,
            Clients::Optional(path) | Clients::Required(path) => Some(read(path)?),
        };
        Ok(Self { cert: read(&files.cert)?, key: read(&files.key)?, authority })
    }
}

impl fmt::Debug for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Never print the key.
        f.debug_struct("Contents").finish_non_exhaustive()
    }
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, CertificateError> {
    let read = || {
        if std::fs::metadata(path)?.len() > FILE_BYTES_MAX {
            return Err(io::Error::other("the file is too large for a certificate"));
        }
        std::fs::read(path)
    };
    read().map_err(|error| CertificateError::File { path: path.to_owned(), why: error.to_string() })
}

impl Loaded {
    fn of(
        contents: &Contents,
        files: &Files,
        owner: Option<&Subject>,
    ) -> Result<Self, CertificateError> {
        let chain = certificates(&contents.cert, &files.cert)?;
        let in_key = |why: String| CertificateError::File { path: files.key.clone(), why };
        let key = PrivateKeyDer::from_pem_slice(&contents.key)
            .map_err(|error| in_key(pem_problem(&error, &contents.key, "private key")))?;
        check_owner(&chain, &files.cert, owner)?;

        let provider = Arc::new(cryptography());
        let path = match &files.clients {
            Clients::Unknown => None,
            Clients::Optional(path) | Clients::Required(path) => Some(path),
        };
        let roots = match (&contents.authority, path) {
            (Some(authority), Some(path)) => Some(roots(authority, path)?),
            _ => None,
        };
        let is_for_nodes = matches!(files.clients, Clients::Required(_));
        let is_misused = match (path, &roots) {
            (Some(authority), Some(roots)) if is_for_nodes || owner.is_some() => {
                check_chain(&chain, roots, &provider, files, authority)?
            }
            _ => false,
        };

        let unusable = |error: Error| in_key(describe(&error));
        let server = server(&files.clients, roots.clone(), &chain, key.clone_key(), &provider);
        let client = match (&files.clients, roots) {
            (Clients::Required(_), Some(roots)) => {
                Some(client(roots, &chain, key, &provider).map_err(unusable)?)
            }
            _ => None,
        };
        let ends = ends(&chain).unwrap_or(OffsetDateTime::UNIX_EPOCH);
        Ok(Self { server: server.map_err(unusable)?, client, ends, is_misused })
    }

    /// Returns the reason why peers would reject the certificate, if any.
    fn flaw(&self) -> Option<&'static str> {
        if self.ends <= OffsetDateTime::now_utc() {
            return Some("has expired");
        }
        self.is_misused
            .then_some("lacks the extended key usage serverAuth or clientAuth; nodes need both")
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

/// Describes a PEM error. The library's own messages quote the file, which may hold a private key.
fn pem_problem(error: &pem::Error, pem: &[u8], expected: &str) -> String {
    let text = String::from_utf8_lossy(pem);
    let cause = if text.lines().any(|line| line.contains("-----BEGIN") && line.contains("-----END"))
    {
        "the file has no line breaks"
    } else if text.contains("ENCRYPTED") {
        "encrypted keys are not supported"
    } else if matches!(error, pem::Error::NoItemsFound) {
        "the file has no such PEM section"
    } else {
        "the PEM data is malformed or truncated"
    };
    format!("no {expected} found: {cause}")
}

fn describe(error: &Error) -> String {
    if matches!(error, Error::InconsistentKeys(_)) {
        return "the private key does not match the certificate".to_owned();
    }
    error.to_string()
}

fn certificates(pem: &[u8], path: &Path) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let file = |why: String| CertificateError::File { path: path.to_owned(), why };
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let found = found.map_err(|error| file(pem_problem(&error, pem, "certificate")))?;
    if found.is_empty() {
        Err(file(pem_problem(&pem::Error::NoItemsFound, pem, "certificate")))
    } else {
        Ok(found)
    }
}

pub(crate) fn roots(pem: &[u8], path: &Path) -> Result<RootCertStore, CertificateError> {
    let mut roots = RootCertStore::empty();
    for authority in certificates(pem, path)? {
        roots.add(authority).map_err(|error| CertificateError::File {
            path: path.to_owned(),
            why: error.to_string(),
        })?;
    }
    Ok(roots)
}

fn check_owner(
    chain: &[CertificateDer<'_>],
    path: &Path,
    owner: Option<&Subject>,
) -> Result<(), CertificateError> {
    let Some(expected) = owner else { return Ok(()) };
    let found = chain.first().and_then(Subject::of);
    if found.as_ref() == Some(expected) {
        return Ok(());
    }
    let found = found.map_or_else(|| "no node".to_owned(), |found| found.to_string());
    Err(CertificateError::Owner { path: path.to_owned(), found, expected: expected.clone() })
}

/// Rejects a certificate from another CA, and returns true if its key usage is wrong. Other defects
/// are tolerated, because a node with a flawed certificate is no worse than no node.
fn check_chain(
    chain: &[CertificateDer<'_>],
    roots: &RootCertStore,
    provider: &Arc<CryptoProvider>,
    files: &Files,
    authority: &Path,
) -> Result<bool, CertificateError> {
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
    let is_misuse = |result: &Result<(), Error>| {
        let misuse = Rejection::InvalidPurpose;
        matches!(result, Err(Error::InvalidCertificate(Rejection::InvalidPurposeContext { .. })))
            || *result == Err(Error::InvalidCertificate(misuse))
    };
    Ok(is_misuse(&as_server) || is_misuse(&as_client))
}

/// Returns the expiry of the first certificate of a chain.
pub(crate) fn ends(chain: &[CertificateDer<'_>]) -> Option<OffsetDateTime> {
    let (_, parsed) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
    Some(parsed.validity().not_after.to_datetime())
}
