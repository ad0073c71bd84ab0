//! Reads PEM files, and explains what is wrong with one. No message quotes a file, which may hold a
//! private key.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{Error, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use crate::CertificateError;

/// The size limit of a file. One CA certificate takes about 600 bytes.
const FILE_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// The first byte of DER and PKCS #12 data.
const DER_SEQUENCE: u8 = 0x30;

/// Reads a PEM file as text. It may have a byte order mark, CRLF line ends or indentation, and may
/// be UTF-16.
///
/// # Errors
/// If the file is unreadable, too large or binary.
pub fn read_pem(path: &Path) -> Result<String, CertificateError> {
    let mut bytes = Vec::new();
    let read = File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .and_then(|length| u64::try_from(length).map_err(io::Error::other));
    if read.map_err(|error| invalid(path, error.to_string()))? > FILE_BYTES_MAX {
        return Err(invalid(path, "the file is too large for a certificate: the limit is 4 MiB"));
    }

    let text = match bytes.as_slice() {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        other => String::from_utf8_lossy(other).into_owned(),
    };
    if bytes.first() == Some(&DER_SEQUENCE) && !text.contains("-----BEGIN") {
        let why = "the file is DER or PKCS #12, not PEM. Convert it with `openssl x509 -inform \
                   DER`, `openssl pkey -inform DER` or `openssl pkcs12 -nodes`";
        return Err(invalid(path, why));
    }
    // Concatenated files can have a byte order mark on any line.
    let lines = text.lines().map(|line| line.trim_start_matches('\u{feff}').trim());
    Ok(lines.flat_map(|line| [line, "\n"]).collect())
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> String {
    let units: Vec<u16> = bytes.as_chunks().0.iter().copied().map(unit).collect();
    String::from_utf16_lossy(&units)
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
    (chain, chain_path): (&[CertificateDer<'static>], &Path),
    (key, key_path): (&PrivateKeyDer<'static>, &Path),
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
