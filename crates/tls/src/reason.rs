//! Readable descriptions of TLS handshake failures.

use std::io;

use rustls::AlertDescription::{
    BadCertificate, CertificateExpired, CertificateRequired, DecryptError, UnknownCA,
};
use rustls::CertificateError::{
    BadSignature, Expired, ExpiredContext, InvalidPurpose, InvalidPurposeContext, NotValidYet,
    NotValidYetContext, UnknownIssuer,
};
use rustls::Error::{
    self, AlertReceived, InvalidCertificate, InvalidMessage, NoCertificatesPresented,
};

/// A predicate on errors.
type IsKind = fn(&Error) -> bool;

/// The description of each kind of error. Alerts come from the other side.
const DESCRIPTIONS: [(IsKind, &str); 10] = [
    (
        |error| matches!(error, InvalidCertificate(Expired | ExpiredContext { .. })),
        "its certificate has expired",
    ),
    (
        |error| matches!(error, InvalidCertificate(NotValidYet | NotValidYetContext { .. })),
        "its certificate is not valid yet: compare the clocks",
    ),
    (
        |error| matches!(error, InvalidCertificate(UnknownIssuer | BadSignature)),
        "its certificate is signed by another CA",
    ),
    (
        |error| matches!(error, InvalidCertificate(InvalidPurpose | InvalidPurposeContext { .. })),
        "its certificate has the wrong extended key usage",
    ),
    (|error| matches!(error, NoCertificatesPresented), "it has no certificate"),
    (|error| matches!(error, InvalidMessage(_)), "it does not speak TLS"),
    (
        |error| matches!(error, AlertReceived(CertificateExpired)),
        "the other side says that our certificate has expired",
    ),
    (
        |error| matches!(error, AlertReceived(UnknownCA | DecryptError)),
        "the other side says that our certificate is signed by another CA",
    ),
    (
        |error| matches!(error, AlertReceived(BadCertificate)),
        "the other side rejected our certificate",
    ),
    (
        |error| matches!(error, AlertReceived(CertificateRequired)),
        "the other side requires a certificate",
    ),
];

/// Describes a TLS failure, or returns `None` for any other I/O error.
#[must_use]
pub fn reason(error: &io::Error) -> Option<String> {
    let error = error.get_ref()?.downcast_ref::<Error>()?;
    let known = DESCRIPTIONS.iter().find(|(is_kind, _)| is_kind(error));
    Some(known.map_or_else(|| error.to_string(), |(_, text)| (*text).to_owned()))
}
