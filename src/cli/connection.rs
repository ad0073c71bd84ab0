//! What a command shows to the nodes that it calls, and whom it trusts.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use ratequeue_api::Secret;
use ratequeue_api::client::Client;

use super::failed;
use crate::config::{ClusterFile, Scheme};
use crate::exit::Failed;

/// The key of the caller, and whose certificates it believes
#[derive(Debug, Clone, Default, Args)]
pub struct Access {
    /// The API key, or @FILE for the one in a file
    #[arg(long, env = "RATEQUEUE_API_KEY", hide_env_values = true, value_parser = api_key, value_name = "KEY")]
    api_key: Option<Secret>,
    /// The CA that signs the nodes' certificates, when it is not one that this machine trusts:
    /// ca.crt. Nodes of a cluster file are called over https with it, or when the file says so
    #[arg(long, env = "RATEQUEUE_CA", value_name = "FILE")]
    pub ca: Option<PathBuf>,
}

impl Access {
    /// The same as the environment has it, where there are no arguments.
    pub fn of_environment() -> Self {
        let api_key = std::env::var("RATEQUEUE_API_KEY").ok();
        Self { api_key: api_key.and_then(|text| self::api_key(&text).ok()), ..Self::trusting(None) }
    }

    /// That of somebody without a key, who believes what this CA signs; without one, as the environment
    /// has it.
    pub fn trusting(ca: Option<PathBuf>) -> Self {
        let known = || std::env::var_os("RATEQUEUE_CA").map(PathBuf::from);
        Self { api_key: None, ca: ca.or_else(known) }
    }

    /// A client for the nodes at these URLs.
    pub fn client(&self, urls: &str, patience: Duration) -> Result<Client, Failed> {
        let client = Client::new(urls, self.api_key.clone(), patience).map_err(failed)?;
        match &self.ca {
            Some(ca) => client.trusting(ca).map_err(failed),
            None => Ok(client),
        }
    }

    /// The line of a request that shows the API key; nothing without one.
    pub fn authorization(&self) -> String {
        let key = self.api_key.as_ref();
        key.map(|key| format!("authorization: Bearer {}\r\n", key.expose())).unwrap_or_default()
    }

    /// The cluster that a file describes, with how its nodes are called.
    pub fn cluster(&self, file: &Path) -> Result<ClusterFile, Failed> {
        let file = ClusterFile::read(file)?;
        let is_secured = file.https || self.ca.is_some();
        Ok(file.at(if is_secured { Scheme::Https } else { Scheme::Http }))
    }
}

/// Why an API key cannot be had from a file.
#[derive(Debug, thiserror::Error)]
#[error("{file}: {source}")]
struct NoKeyFile {
    file: String,
    source: io::Error,
}

/// An API key as it is given: itself, or the file that has it.
fn api_key(text: &str) -> Result<Secret, NoKeyFile> {
    let Some(file) = text.strip_prefix('@') else { return Ok(Secret::new(text.to_owned())) };
    let read = std::fs::read_to_string(file);
    let key = read.map_err(|source| NoKeyFile { file: file.to_owned(), source })?;
    Ok(Secret::new(key.trim().to_owned()))
}

/// The URL to call for a node that another one, at the URL `teller`, has named. It never leads from TLS
/// to plain text, which would show the API key to the network: a node without TLS is out of reach then.
pub fn told_by(teller: &str, url: &str) -> String {
    match url.strip_prefix("http://") {
        Some(place) if teller.starts_with("https://") => format!("https://{place}"),
        Some(_) | None => url.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_node_tells_never_leads_from_tls_to_plain_text() {
        for (teller, url, called) in [
            ("https://a:1", "http://b:1", "https://b:1"),
            ("https://a:1", "https://b:1", "https://b:1"),
            ("http://a:1", "http://b:1", "http://b:1"),
            ("http://a:1", "https://b:1", "https://b:1"),
        ] {
            assert_eq!(told_by(teller, url), called);
        }
    }

    #[test]
    fn an_api_key_may_be_in_a_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key").display().to_string();
        std::fs::write(&path, "rq_1_2\n").unwrap();
        assert_eq!(api_key(&format!("@{path}")).unwrap().expose(), "rq_1_2");
        assert_eq!(api_key("rq_1_2").unwrap().expose(), "rq_1_2");
        assert!(api_key(&format!("@{path}x")).unwrap_err().to_string().contains("No such file"));
    }

    #[test]
    fn the_nodes_of_a_file_are_called_over_tls_when_it_says_so_or_a_ca_is_given() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cluster.toml");
        let nodes = "[[regions.eu.nodes]]\nid = 1\nhttp = \"a:1\"\npeer = \"a:2\"\n";
        for (line, ca, scheme) in [
            ("", None, Scheme::Http),
            ("", Some("ca.crt".into()), Scheme::Https),
            ("https = true\n", None, Scheme::Https),
        ] {
            std::fs::write(&path, format!("name = \"demo\"\n{line}{nodes}")).unwrap();
            let access = Access { api_key: None, ca };
            assert_eq!(access.cluster(&path).unwrap().scheme, scheme, "{line}");
        }
    }
}
