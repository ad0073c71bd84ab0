//! The identity in a certificate: a URI name such as `ratequeue://demo/node/3`.

use std::fmt;
use std::str::FromStr;

use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;

const SCHEME: &str = "ratequeue://";
/// The length limit of each URI segment.
const PART_CHARS_MAX: usize = 63;

/// The identity in a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    /// The cluster name.
    pub cluster: String,
    /// The role within the cluster.
    pub role: Role,
}

/// The role of a certificate's holder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// The cluster's CA.
    Authority,
    /// The node with this id.
    Node(u64),
    /// A client with this name.
    Client(String),
}

/// The text is not a valid [`Subject`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a name has 1 to {PART_CHARS_MAX} characters of a-z A-Z 0-9 . _ -")]
pub struct InvalidSubject;

impl Subject {
    /// The node `id` of a cluster.
    #[must_use]
    pub fn node(cluster: &str, id: u64) -> Self {
        Self { cluster: cluster.to_owned(), role: Role::Node(id) }
    }

    /// Returns a copy after validating the names.
    ///
    /// # Errors
    /// If a name is too long or has invalid characters.
    pub fn checked(&self) -> Result<Self, InvalidSubject> {
        self.to_string().parse()
    }

    /// Extracts the first subject from a certificate without verifying it.
    #[must_use]
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        Self::all(certificate).into_iter().next()
    }

    /// Extracts all subjects from a certificate without verifying it. Nodes that share a
    /// certificate are all listed in it.
    #[must_use]
    pub fn all(certificate: &CertificateDer<'_>) -> Vec<Self> {
        let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else {
            return Vec::new();
        };
        let Ok(Some(names)) = parsed.subject_alternative_name() else { return Vec::new() };
        let subject = |name: &GeneralName<'_>| {
            let GeneralName::URI(uri) = name else { return None };
            uri.parse().ok()
        };
        names.value.general_names.iter().filter_map(subject).collect()
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/", self.cluster)?;
        match &self.role {
            Role::Authority => write!(f, "ca"),
            Role::Node(id) => write!(f, "node/{id}"),
            Role::Client(name) => write!(f, "client/{name}"),
        }
    }
}

impl FromStr for Subject {
    type Err = InvalidSubject;

    fn from_str(text: &str) -> Result<Self, InvalidSubject> {
        let parts: Vec<&str> =
            text.strip_prefix(SCHEME).ok_or(InvalidSubject)?.split('/').collect();
        let (cluster, role) = match parts.as_slice() {
            [cluster, "ca"] => (cluster, Role::Authority),
            [cluster, "node", id] => (cluster, Role::Node(id.parse().map_err(|_| InvalidSubject)?)),
            [cluster, "client", name] if is_part(name) => {
                (cluster, Role::Client((*name).to_owned()))
            }
            _ => return Err(InvalidSubject),
        };
        if is_part(cluster) {
            Ok(Self { cluster: (*cluster).to_owned(), role })
        } else {
            Err(InvalidSubject)
        }
    }
}

/// Returns true for a valid segment, which never needs escaping.
fn is_part(text: &str) -> bool {
    (1..=PART_CHARS_MAX).contains(&text.len())
        && text.bytes().all(|c| c.is_ascii_alphanumeric() || matches!(c, b'.' | b'_' | b'-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_well_formed_subjects() {
        for text in
            ["ratequeue://demo/ca", "ratequeue://demo/node/3", "ratequeue://a-1/client/ci.x"]
        {
            assert_eq!(text.parse::<Subject>().unwrap().to_string(), text);
        }
        for text in [
            "ratequeue://demo/node/x",
            "ratequeue://demo/node/3/4",
            "ratequeue://demo/client/",
            "ratequeue:///node/3",
            "ratequeue://a b/node/3",
            "spiffe://demo/node/3",
            "https://demo/node/3",
        ] {
            assert_eq!(text.parse::<Subject>(), Err(InvalidSubject), "{text}");
        }
    }
}
