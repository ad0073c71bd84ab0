//! Reads PEM files, and explains what is wrong with one. No message quotes a file, which may hold a
//! private key.

use std::path::Path;

use ratequeue_input::file::{self, ReadError};
use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{Error, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use crate::CertificateError;

/// Reads a PEM file as text, in any encoding and indentation.
///
/// # Errors
/// If the file is unreadable, too large or binary.
pub fn read_pem(path: &Path) -> Result<String, CertificateError> {
    let bytes = file::read_pem(path).map_err(|error| match error {
        ReadError::Io(error) => invalid(path, error.to_string()),
        ReadError::TooLarge(_) | ReadError::Encoding(_) => invalid(path, error.to_string()),
    })?;
    if file::is_der(&bytes) {
        let why = "the file is DER or PKCS #12, not PEM. Convert it with `openssl x509 -inform \
                   DER`, `openssl pkey -inform DER` or `openssl pkcs12 -nodes`";
        return Err(invalid(path, why));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Parses one or more certificates.
pub(crate) fn certificates(
    text: &str,
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let found =
        found.and_then(|all| if all.is_empty() { Err(Error::NoItemsFound) } else { Ok(all) });
    found.map_err(|error| invalid(path, format!("no certificate found: {}", cause(&error, text))))
}

/// Parses a bundle of CA certificates.
pub(crate) fn roots(text: &str, path: &Path) -> Result<RootCertStore, CertificateError> {
    let mut roots = RootCertStore::empty();
    for authority in certificates(text, path)? {
        roots.add(authority).map_err(|error| invalid(path, error.to_string()))?;
    }
    Ok(roots)
}

/// Parses a private key.
pub(crate) fn private_key(
    text: &str,
    path: &Path,
) -> Result<PrivateKeyDer<'static>, CertificateError> {
    if text.contains("BEGIN ENCRYPTED") || text.contains("Proc-Type: 4,ENCRYPTED") {
        let why = "the private key is encrypted with a password, which is not supported. Decrypt \
                   it with `openssl pkey -in FILE -out NEW`";
        return Err(invalid(path, why));
    }
    PrivateKeyDer::from_pem_slice(text.as_bytes())
        .map_err(|error| invalid(path, format!("no private key found: {}", cause(&error, text))))
}

/// Checks that a key is supported and belongs to the first certificate of a chain.
pub(crate) fn check_pair(
    chain: &[CertificateDer<'static>],
    chain_path: &Path,
    key: &PrivateKeyDer<'static>,
    key_path: &Path,
    provider: &CryptoProvider,
) -> Result<(), CertificateError> {
    let signer = provider.key_provider.load_private_key(key.clone_key()).map_err(|_| {
        let why = "the private key is corrupt or of an unsupported type, such as ECDSA P-521. Use \
                   ECDSA P-256 or P-384, Ed25519, or RSA with 2048 to 4096 bits";
        invalid(key_path, why)
    })?;
    let mut matches = chain.iter().map(|certificate| {
        CertifiedKey::new(vec![certificate.clone()], signer.clone()).keys_match()
    });
    match matches.next() {
        Some(Ok(())) => Ok(()),
        first => Err(match (matches.position(|result| result.is_ok()), first) {
            (Some(at), _) => invalid(
                chain_path,
                format!(
                    "the chain is in the wrong order: the key's certificate is number {}, but must \
                     come first, followed by the intermediates",
                    at + 2
                ),
            ),
            (None, Some(Err(rustls::Error::InvalidCertificate(why)))) => invalid(
                chain_path,
                format!("the first certificate is not a valid X.509 version 3 certificate: {why}"),
            ),
            (None, _) => invalid(
                key_path,
                format!(
                    "the private key does not match the certificate in {}",
                    chain_path.display()
                ),
            ),
        }),
    }
}

/// Explains a PEM error. The library's own messages quote the file.
fn cause(error: &Error, text: &str) -> &'static str {
    if text.lines().any(|line| line.contains("-----BEGIN") && line.contains("-----END")) {
        "the file has no line breaks"
    } else if !matches!(error, Error::NoItemsFound) {
        "the PEM data is malformed or truncated"
    } else if text.trim().is_empty() {
        "the file is empty"
    } else if text.contains("CERTIFICATE REQUEST-----") {
        "the file holds a certificate request, which a CA has yet to sign"
    } else if text.contains("OPENSSH PRIVATE KEY-----") {
        "the file holds an OpenSSH key"
    } else if text.contains("PRIVATE KEY-----") {
        "the file holds a private key; are the certificate and the key swapped?"
    } else if text.contains("CERTIFICATE-----") {
        "the file holds a certificate"
    } else {
        "the file has no such PEM section"
    }
}

pub(crate) fn invalid(path: &Path, why: impl Into<String>) -> CertificateError {
    CertificateError::File { path: path.to_owned(), why: why.into() }
}
