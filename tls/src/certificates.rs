//! The certificates of a port: read from files, and read again when these change.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::{CertificateError as Refusal, ClientConfig, Error, RootCertStore, ServerConfig};
use time::OffsetDateTime;

use crate::Subject;
use crate::config::{client, cryptography, server, signed, signed_for_client};

/// Pause between two looks at the files. A change counts when two looks in a row have found the
/// same, so that files which are being written are not read half way.
const LOOK_PAUSE: Duration = Duration::from_secs(2);
/// Looks between two warnings of a certificate that is about to end: a day.
const LOOKS_A_WARNING: u32 = 43_200;
/// A certificate that lasts no longer than this is warned of.
const ENDS_SOON: time::Duration = time::Duration::days(30);
/// Bytes of one file. One authority takes about 600.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Where the certificates of a port are, as PEM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Files {
    /// The certificate that it shows, and what is between it and its authority.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// Whose certificates it asks for.
    pub clients: Clients,
}

/// Whose certificates a port asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Clients {
    /// Nobody's.
    Unknown,
    /// Those that this authority has signed, of whoever has one.
    Optional(PathBuf),
    /// The same, and nobody is let in without. The port calls others too, which show theirs.
    Required(PathBuf),
}

/// The certificates of a port, as they are now.
#[derive(Debug)]
pub struct Certificates {
    files: Files,
    /// Whose the certificate must be. One of the cluster is signed by its authority, too.
    owner: Option<Subject>,
    first: Contents,
    current: RwLock<Loaded>,
}

/// How a port is secured.
#[derive(Debug, Clone)]
pub struct PortTls {
    /// What it shows, and whom it trusts.
    pub certificates: Arc<Certificates>,
    /// The name of the cluster. Certificates of the same authority for another one do not count.
    pub cluster: String,
    /// Whether it takes plain text too: for as long as a cluster is being switched over.
    pub is_plain_allowed: bool,
}

/// What was in the files at the last look.
pub(crate) struct Seen {
    last: Result<Contents, CertificateError>,
    /// Two looks in a row have found it, or it was read at the start.
    is_settled: bool,
}

/// What is in the files.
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
    /// Others refuse it for what this port does with it.
    is_misused: bool,
}

/// Why certificates cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// A file.
    #[error("{}: {why}", .path.display())]
    File {
        /// Which one.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// It is that of somebody else.
    #[error("{} is the certificate of {found}, not of {expected}", .path.display())]
    Owner {
        /// The certificate.
        path: PathBuf,
        /// Whom it names.
        found: String,
        /// Whom it must name.
        expected: Subject,
    },
    /// The others would not trust it.
    #[error("{} is not signed by the CA in {}", .cert.display(), .authority.display())]
    Foreign {
        /// The certificate.
        cert: PathBuf,
        /// The authority.
        authority: PathBuf,
    },
    /// The others would refuse it, and they take the one that it is to replace.
    #[error("{} {why}", .cert.display())]
    Worse {
        /// The certificate.
        cert: PathBuf,
        /// What is wrong with it.
        why: &'static str,
    },
}

impl Certificates {
    /// Reads them. `owner` is who the certificate must name, if it has to be one of the cluster.
    ///
    /// # Errors
    /// [`CertificateError`] says which file is wrong, and how.
    pub fn read(files: Files, owner: Option<Subject>) -> Result<Self, CertificateError> {
        let first = Contents::read(&files)?;
        let loaded = Loaded::of(&first, &files, owner.as_ref())?;
        loaded.warn(&files.cert);
        Ok(Self { files, owner, first, current: RwLock::new(loaded) })
    }

    /// When the one that is shown ends, in milliseconds since 1970.
    pub fn ends_ms(&self) -> u64 {
        let ms = self.current.read().ends.unix_timestamp().saturating_mul(1000);
        u64::try_from(ms).unwrap_or_default()
    }

    /// Reads the files again whenever they change, for as long as it is polled.
    pub async fn follow(&self) {
        let mut seen = self.seen();
        let mut looks = 0_u32;
        loop {
            tokio::time::sleep(LOOK_PAUSE).await;
            self.look(&mut seen).await;
            looks = looks.wrapping_add(1);
            if looks.is_multiple_of(LOOKS_A_WARNING) {
                self.current.read().warn(&self.files.cert);
            }
        }
    }

    pub(crate) fn seen(&self) -> Seen {
        Seen { last: Ok(self.first.clone()), is_settled: true }
    }

    /// Looks at the files once.
    pub(crate) async fn look(&self, seen: &mut Seen) {
        let files = self.files.clone();
        let reading = tokio::task::spawn_blocking(move || Contents::read(&files));
        // It ends in no other way, but with the runtime.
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
                tracing::info!(%cert, ends = %loaded.ends.date(), "new certificates: they count for new connections");
                loaded.warn(&self.files.cert);
                *self.current.write() = loaded;
            }
            Err(why) => {
                tracing::error!(%cert, %why, "the changed certificates cannot be used: those that were read before stay");
            }
        }
    }

    /// How streams are accepted from now on.
    pub(crate) fn server(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current.read().server)
    }

    /// How streams are opened from now on; nothing where clients need no certificate.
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
        // A key is never printed.
        f.debug_struct("Contents").finish_non_exhaustive()
    }
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, CertificateError> {
    let read = || {
        if std::fs::metadata(path)?.len() > FILE_BYTES_MAX {
            return Err(io::Error::other("it is too large for a certificate"));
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
            .map_err(|error| in_key(format!("it has no private key: {error}")))?;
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

        let unusable = |error: Error| in_key(words(&error));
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

    /// Why others refuse it, if they do.
    fn flaw(&self) -> Option<&'static str> {
        if self.ends <= OffsetDateTime::now_utc() {
            return Some("has expired");
        }
        self.is_misused.then_some("may not be used by servers, or not by clients, as nodes need it")
    }

    /// Warns of a certificate that ends soon: nobody talks to a port whose own has ended.
    fn warn(&self, cert: &Path) {
        let cert = cert.display();
        let left = self.ends - OffsetDateTime::now_utc();
        if left.is_negative() {
            tracing::error!(%cert, ended = %self.ends.date(), "the certificate has expired, and others refuse it: put a new one in its place, which needs no restart");
        } else if left < ENDS_SOON {
            tracing::warn!(%cert, ends = %self.ends.date(), "the certificate ends soon: put a new one in its place, which needs no restart");
        }
    }
}

fn words(error: &Error) -> String {
    if matches!(error, Error::InconsistentKeys(_)) {
        return "it is not the key of the certificate".to_owned();
    }
    error.to_string()
}

fn certificates(pem: &[u8], path: &Path) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let file = |why: String| CertificateError::File { path: path.to_owned(), why };
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let found = found.map_err(|error| file(error.to_string()))?;
    if found.is_empty() { Err(file("it has no certificate".to_owned())) } else { Ok(found) }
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

/// Refuses a certificate of another authority. One that others refuse for another reason is better
/// than none: the port would be as silent without. Gives whether it is not for this use.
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

    if let Err(Error::InvalidCertificate(Refusal::UnknownIssuer | Refusal::BadSignature)) =
        as_server
    {
        let (cert, authority) = (files.cert.clone(), authority.to_owned());
        return Err(CertificateError::Foreign { cert, authority });
    }
    let is_misuse = |result: &Result<(), Error>| {
        let misuse = Refusal::InvalidPurpose;
        matches!(result, Err(Error::InvalidCertificate(Refusal::InvalidPurposeContext { .. })))
            || *result == Err(Error::InvalidCertificate(misuse))
    };
    Ok(is_misuse(&as_server) || is_misuse(&as_client))
}

/// When the first certificate of a chain ends.
pub(crate) fn ends(chain: &[CertificateDer<'_>]) -> Option<OffsetDateTime> {
    let (_, parsed) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
    Some(parsed.validity().not_after.to_datetime())
}
