//! The API key and the trusted CAs. Both may come from files that are replaced while the client
//! runs, so a failure that a replaced file could explain makes the client read it again.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ratequeue_input::file::{self, ReadError};

use super::ClientError;
use super::tls::Trust;
use crate::secret::Secret;

/// The shortest time between two resets of a pool, so that an overloaded node gets few handshakes.
const RESET_INTERVAL: Duration = Duration::from_secs(10);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns a path under which a file can be read again, even from another working directory. A pipe
/// has none.
pub(super) fn reloadable(file: &Path) -> Option<PathBuf> {
    std::path::absolute(file).ok().filter(|file| file.is_file())
}

/// The current API key, and the file it came from.
#[derive(Debug)]
pub(super) struct ApiKey {
    file: Option<PathBuf>,
    current: Mutex<Option<Secret>>,
}

impl ApiKey {
    pub fn fixed(key: Option<Secret>) -> Result<Self, ClientError> {
        let key = key.map_or(Ok(None), |key| check_key(key.expose()));
        let key = key.map_err(|error| ClientError::Configuration(error.to_string()))?;
        Ok(Self { file: None, current: Mutex::new(key) })
    }

    pub fn from_file(file: &Path) -> Result<Self, ClientError> {
        let key = read_key(file).map_err(|error| {
            ClientError::Configuration(format!("API key file {}: {error}", file.display()))
        })?;
        Ok(Self { file: reloadable(file), current: Mutex::new(key) })
    }

    pub fn get(&self) -> Option<Secret> {
        lock(&self.current).clone()
    }

    /// Reads the file again. Returns true if it now holds a key other than `rejected`.
    pub fn reload(&self, rejected: Option<&Secret>) -> bool {
        // An empty or missing file is probably being replaced: keep the current key.
        let key = self.file.as_deref().and_then(|file| read_key(file).ok().flatten());
        let key = key.filter(|key| Some(key) != rejected);
        key.map(|key| *lock(&self.current) = Some(key)).is_some()
    }
}

/// An unusable API key. The messages never contain the key.
#[derive(Debug, thiserror::Error)]
enum InvalidKey {
    #[error(transparent)]
    File(#[from] ReadError),
    #[error("character {0} of the API key is a space, a control character or not ASCII")]
    Character(usize),
}

fn read_key(path: &Path) -> Result<Option<Secret>, InvalidKey> {
    check_key(&file::read_key(path)?)
}

/// Trims a key and checks that it fits in a header. A blank key is no key.
fn check_key(key: &str) -> Result<Option<Secret>, InvalidKey> {
    let key = key.trim_start_matches('\u{feff}').trim();
    match key.chars().position(|c| !c.is_ascii_graphic()) {
        Some(index) => Err(InvalidKey::Character(index + 1)),
        None => Ok((!key.is_empty()).then(|| Secret::new(key.to_owned()))),
    }
}

/// The connection pool, which is rebuilt when the CA file changes or a connection is dead.
#[derive(Debug)]
pub(super) struct Connector {
    pub ca_file: Option<PathBuf>,
    pub connect_timeout: Duration,
    current: Mutex<(Trust, reqwest::Client)>,
    reserved: Mutex<Option<reqwest::Client>>,
    last_reset: Mutex<Option<Instant>>,
}

impl Connector {
    pub fn new(
        trust: Trust,
        ca_file: Option<PathBuf>,
        connect_timeout: Duration,
    ) -> Result<Self, ClientError> {
        let http = trust.http_client(connect_timeout)?;
        Ok(Self {
            ca_file,
            connect_timeout,
            current: Mutex::new((trust, http)),
            reserved: Mutex::default(),
            last_reset: Mutex::default(),
        })
    }

    pub fn get(&self) -> (Trust, reqwest::Client) {
        lock(&self.current).clone()
    }

    /// Returns the pool for extends and releases. At an overloaded node, acquires take all connections
    /// of the other pool, and close each one on which they time out.
    pub fn reserved(&self) -> Option<reqwest::Client> {
        let (current, mut reserved) = (lock(&self.current), lock(&self.reserved));
        if reserved.is_none() {
            *reserved = current.0.http_client(self.connect_timeout).ok();
        }
        reserved.clone()
    }

    /// Closes the idle connections after one has failed. A gateway may have dropped all of them while
    /// the process was frozen, and each retry would then take the next dead one.
    pub fn reset(&self) {
        let mut last_reset = lock(&self.last_reset);
        if last_reset.is_some_and(|at| at.elapsed() < RESET_INTERVAL) {
            return;
        }
        *last_reset = Some(Instant::now());
        let mut current = lock(&self.current);
        if let Ok(http) = current.0.http_client(self.connect_timeout) {
            current.1 = http;
            *lock(&self.reserved) = None;
        }
    }

    /// Reads the CA file again. Returns true if it now differs from `rejected`.
    pub fn reload(&self, rejected: &Trust) -> bool {
        let trust = self.ca_file.as_deref().and_then(|file| Trust::read(file).ok());
        let Some(trust) = trust.filter(|trust| trust != rejected) else { return false };
        let mut current = lock(&self.current);
        if current.0 != trust {
            let Ok(http) = trust.http_client(self.connect_timeout) else { return false };
            *current = (trust, http);
            *lock(&self.reserved) = None;
        }
        true
    }
}
