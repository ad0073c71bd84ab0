//! Credentials and TLS settings for commands that connect to nodes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use ratequeue_api::Secret;
use ratequeue_api::client::Client;
use ratequeue_input::env;
use ratequeue_input::file::{ReadError, read_key};

use super::failed;
use super::output::warn;
use crate::config::{ClusterFile, Scheme};
use crate::exit::Failed;

/// Credential options.
#[derive(Debug, Clone, Default, Args)]
pub struct Access {
    /// API key, or @FILE to read it from a file
    #[arg(long, env = "RATEQUEUE_API_KEY", hide_env_values = true, value_parser = api_key, value_name = "KEY")]
    api_key: Option<ApiKey>,
    /// CA certificate for verifying the nodes, instead of the system store; makes https the default
    #[arg(long, env = "RATEQUEUE_CA", value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Suppresses warnings.
    #[arg(skip)]
    quiet: bool,
}

/// An API key, and the file that it can be read from again after a rotation.
#[derive(Debug, Clone)]
struct ApiKey {
    secret: Secret,
    file: Option<PathBuf>,
}

impl Access {
    /// Reads the settings from the environment, for shell completion.
    pub fn of_environment() -> Self {
        let api_key = env::var("RATEQUEUE_API_KEY");
        let api_key = api_key.and_then(|text| self::api_key(&text).ok());
        Self { api_key, quiet: true, ..Self::trusting(None) }
    }

    /// Returns settings without a key that trust `ca`, or else `RATEQUEUE_CA`.
    pub fn trusting(ca: Option<PathBuf>) -> Self {
        let known = || env::path("RATEQUEUE_CA");
        Self { api_key: None, ca: ca.or_else(known), quiet: false }
    }

    /// Returns the same settings without the API key.
    pub fn anonymous(&self) -> Self {
        Self { api_key: None, ..self.clone() }
    }

    /// Returns the URL of `ratequeue dev`. With a CA it uses TLS, which keeps the key off the wire.
    pub fn default_url(&self) -> &'static str {
        if self.ca.is_some() { "https://127.0.0.1:7600" } else { "http://127.0.0.1:7600" }
    }

    /// Creates a client for these URLs.
    pub fn client(&self, urls: &str, timeout: Duration) -> Result<Client, Failed> {
        let (key, quiet) = (self.api_key.as_ref(), self.quiet);
        let client =
            Client::new(urls, key.map(|key| key.secret.clone()), timeout).map_err(failed)?;
        let mut client = client.with_warning_handler(move |warning| {
            if !quiet {
                warn(warning);
            }
        });
        if let Some(file) = key.and_then(|key| key.file.as_ref()) {
            client = client.with_api_key_file(file).map_err(failed)?;
        }
        match &self.ca {
            Some(ca) => client.with_ca(ca).map_err(failed),
            None => Ok(client),
        }
    }

    /// Returns the `authorization` header line, or nothing without a key.
    pub fn authorization(&self) -> String {
        let key = self.api_key.as_ref();
        key.map(|key| format!("authorization: Bearer {}\r\n", key.secret.expose()))
            .unwrap_or_default()
    }

    /// Reads a cluster file and chooses the scheme for its nodes.
    pub fn cluster(&self, file: &Path) -> Result<ClusterFile, Failed> {
        let file = ClusterFile::read(file)?;
        let is_secured = file.https || self.ca.is_some();
        Ok(file.at(if is_secured { Scheme::Https } else { Scheme::Http }))
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{file}: {source}")]
struct NoKeyFile {
    file: String,
    source: ReadError,
}

/// Parses `KEY` or `@FILE`. The client checks the characters, because clap would print the key.
fn api_key(text: &str) -> Result<ApiKey, NoKeyFile> {
    let text = text.trim();
    let Some(file) = text.strip_prefix('@') else {
        return Ok(ApiKey { secret: Secret::new(text.to_owned()), file: None });
    };
    let read = read_key(Path::new(file));
    let key = read.map_err(|source| NoKeyFile { file: file.to_owned(), source })?;
    // A pipe can be read only once.
    let file = Some(PathBuf::from(file)).filter(|file| file.is_file());
    Ok(ApiKey { secret: Secret::new(key), file })
}

/// Returns the URL for a node that the node at `source` advertised. It never downgrades from TLS,
/// which would expose the API key, so a node without TLS is then unreachable.
pub fn advertised_url(source: &str, url: &str) -> String {
    match url.strip_prefix("http://") {
        Some(place) if source.starts_with("https://") => format!("https://{place}"),
        Some(_) | None => url.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_advertised_url_never_downgrades_tls() {
        for (source, url, called) in [
            ("https://a:1", "http://b:1", "https://b:1"),
            ("https://a:1", "https://b:1", "https://b:1"),
            ("http://a:1", "http://b:1", "http://b:1"),
            ("http://a:1", "https://b:1", "https://b:1"),
        ] {
            assert_eq!(advertised_url(source, url), called);
        }
    }

    #[test]
    fn a_ca_makes_https_the_default() {
        let with_ca = Access { ca: Some("ca.crt".into()), ..Access::default() };
        assert_eq!(with_ca.default_url(), "https://127.0.0.1:7600");
        assert_eq!(Access::default().default_url(), "http://127.0.0.1:7600");
    }

    #[test]
    fn an_api_key_may_be_in_a_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key").display().to_string();
        std::fs::write(&path, "rq_1_2\n").unwrap();
        assert_eq!(api_key(&format!("@{path}")).unwrap().secret.expose(), "rq_1_2");
        assert_eq!(api_key("rq_1_2").unwrap().secret.expose(), "rq_1_2");
        assert!(api_key(&format!("@{path}x")).unwrap_err().to_string().contains("No such file"));
    }

    #[test]
    fn a_cluster_file_uses_tls_if_it_sets_https_or_a_ca_is_given() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cluster.toml");
        let nodes = "[[regions.eu.nodes]]\nid = 1\nhttp = \"a:1\"\npeer = \"a:2\"\n";
        for (line, ca, scheme) in [
            ("", None, Scheme::Http),
            ("", Some("ca.crt".into()), Scheme::Https),
            ("https = true\n", None, Scheme::Https),
        ] {
            std::fs::write(&path, format!("name = \"demo\"\n{line}{nodes}")).unwrap();
            let access = Access { ca, ..Access::default() };
            assert_eq!(access.cluster(&path).unwrap().scheme, scheme, "{line}");
        }
    }
}
