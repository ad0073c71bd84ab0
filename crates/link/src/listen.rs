//! Listen addresses and their sockets.
//!
//! ```text
//!   :7600             every interface, IPv6 and IPv4
//!   localhost:7600    every local address of the name; there must be at least one
//!   10.0.0.7:7600     that address; port 0 picks a free port
//! ```

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;
use tracing::warn;

use super::caps;
use super::host::{Host, HostName, HostPort, InvalidHost, before_port, split};
use super::resolve;

/// An address to listen on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListenAddress {
    /// Every interface.
    Everywhere(u16),
    /// One socket address, which may be a wildcard.
    At(SocketAddr),
    /// Every address of a name.
    Named(HostName, u16),
}

/// An error binding a listen address.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}: {source}")]
pub struct ListenError {
    /// The address.
    pub address: ListenAddress,
    /// The system's error.
    pub source: io::Error,
}

/// One or more listening sockets with the same port.
#[derive(Debug)]
pub struct Listeners {
    sockets: Vec<TcpListener>,
    address: SocketAddr,
    /// The socket to poll first. It rotates so that a busy socket cannot starve another.
    next: AtomicUsize,
}

impl ListenAddress {
    /// Binds the address. Waits while a name does not resolve to this machine, because DNS may be
    /// updated after the process starts.
    ///
    /// # Errors
    /// [`ListenError`] for permanent errors, such as a port in use.
    pub async fn bind(&self) -> Result<Listeners, ListenError> {
        let mut said = String::new();
        loop {
            let error = match self.bind_now().await {
                Ok(listeners) => return Ok(listeners),
                Err(error) if self.may_come(&error) => error.to_string(),
                Err(source) => return Err(ListenError { address: self.clone(), source }),
            };
            if error != said {
                warn!(
                    "waiting to listen on {self}: {error}. To listen elsewhere: --http :PORT, --peer :PORT"
                );
                said = error;
            }
            sleep(caps::LISTEN_PAUSE).await;
        }
    }

    /// Returns true if only this machine can connect. The only name that guarantees this is
    /// `localhost`.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        match self {
            Self::Everywhere(_) => false,
            Self::At(address) => address.ip().to_canonical().is_loopback(),
            Self::Named(name, _) => name.to_string() == "localhost",
        }
    }

    fn may_come(&self, error: &io::Error) -> bool {
        matches!(self, Self::Named(..))
            && matches!(error.kind(), io::ErrorKind::Other | io::ErrorKind::AddrNotAvailable)
    }

    async fn bind_now(&self) -> io::Result<Listeners> {
        let (first, rest) = match self {
            Self::Everywhere(port) => (bind_everywhere(*port)?, Vec::new()),
            Self::At(address) => (bind(*address)?, Vec::new()),
            Self::Named(name, port) => bind_each(resolve::addresses_of(name, *port).await?)?,
        };
        let address = first.local_addr()?;
        let sockets = std::iter::once(first).chain(rest).collect();
        Ok(Listeners { sockets, address, next: AtomicUsize::new(0) })
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    listen_at(socket(Domain::for_address(address))?, address)
}

fn socket(domain: Domain) -> io::Result<Socket> {
    // macOS cannot set this at creation.
    let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Replaces `TcpListener::bind`, whose backlog is only 128.
fn listen_at(socket: Socket, address: SocketAddr) -> io::Result<TcpListener> {
    socket.set_reuse_address(true)?;
    socket.bind(&SockAddr::from(address))?;
    socket.listen(caps::LISTEN_BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Binds every interface, with IPv4 only if IPv6 is unavailable.
fn bind_everywhere(port: u16) -> io::Result<TcpListener> {
    let both = socket(Domain::IPV6).and_then(|socket| {
        socket.set_only_v6(false)?;
        listen_at(socket, (Ipv6Addr::UNSPECIFIED, port).into())
    });
    match both {
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
            bind((Ipv4Addr::UNSPECIFIED, port).into())
        }
        bound => bound,
    }
}

/// Binds each local address. An address in use is an error even if others succeed, because clients
/// could reach the other process.
fn bind_each(addresses: Vec<SocketAddr>) -> io::Result<(TcpListener, Vec<TcpListener>)> {
    let (mut bound, mut failed) = (Vec::<TcpListener>::new(), None);
    let mut port = None;
    for mut address in addresses {
        address.set_port(port.unwrap_or(address.port()));
        match bind(address) {
            Ok(listener) => {
                port = Some(listener.local_addr()?.port());
                bound.push(listener);
            }
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Err(error),
            Err(error) => {
                failed = Some(io::Error::new(error.kind(), format!("{}: {error}", address.ip())))
            }
        }
    }

    let mut bound = bound.into_iter();
    match (bound.next(), failed) {
        (Some(first), _) => Ok((first, bound.collect())),
        (None, failed) => Err(failed.unwrap_or_else(|| io::Error::other("it has no address"))),
    }
}

impl Listeners {
    /// Returns the first socket's address. All sockets share its port.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Waits for a connection on any socket.
    ///
    /// # Errors
    /// If `accept` fails on one of them.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let from = self.next.fetch_add(1, Ordering::Relaxed) % self.sockets.len().max(1);
        let in_turn = || self.sockets.iter().cycle().skip(from).take(self.sockets.len());
        poll_fn(|context| {
            let accepted = in_turn().map(|socket| socket.poll_accept(context));
            accepted.into_iter().find(Poll::is_ready).unwrap_or(Poll::Pending)
        })
        .await
    }
}

impl From<HostPort> for ListenAddress {
    fn from(HostPort { host, port }: HostPort) -> Self {
        match host {
            Host::Ip(ip) => Self::At(SocketAddr::new(ip, port.get())),
            Host::Name(name) => Self::Named(name, port.get()),
        }
    }
}

impl FromStr for ListenAddress {
    type Err = InvalidHost;

    fn from_str(text: &str) -> Result<Self, InvalidHost> {
        if let Ok(address) = text.parse() {
            return Ok(Self::At(address));
        }
        let (host, port) = split(text)?;
        if host.is_empty() {
            return Ok(Self::Everywhere(port));
        }
        Ok(match before_port(host)? {
            Host::Ip(ip) => Self::At(SocketAddr::new(ip, port)),
            Host::Name(name) => Self::Named(name, port),
        })
    }
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Everywhere(port) => write!(f, ":{port}"),
            Self::At(address) => write!(f, "{address}"),
            Self::Named(name, port) => write!(f, "{name}:{port}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::time::Duration;

    use super::*;

    fn listen(text: &str) -> ListenAddress {
        text.parse().unwrap_or_else(|error| panic!("{text}: {error}"))
    }

    /// Checks that the listeners accept a connection to `address`.
    async fn answers(listeners: &Listeners, address: SocketAddr) {
        let (connected, accepted) = tokio::join!(TcpStream::connect(address), listeners.accept());
        assert_eq!(
            connected.unwrap().local_addr().unwrap().port(),
            accepted.unwrap().1.port(),
            "at {address}"
        );
    }

    /// Clients of a failed node reconnect all at once, and a full backlog costs each a second.
    #[tokio::test]
    async fn hundreds_connect_before_the_first_is_accepted() {
        for text in [":0", "127.0.0.1:0", "localhost:0"] {
            let listeners = listen(text).bind_now().await.unwrap();
            let address = (Ipv4Addr::LOCALHOST, listeners.address().port());
            for nth in 0..500 {
                let connected =
                    tokio::time::timeout(Duration::from_secs(5), TcpStream::connect(address)).await;
                assert!(matches!(connected, Ok(Ok(_))), "{text}, caller {nth}: {connected:?}");
            }
        }
    }

    #[test]
    fn an_address_is_displayed_as_written() {
        for text in [
            ":7600",
            ":0",
            "0.0.0.0:7600",
            "[::]:7600",
            "127.0.0.1:0",
            "[::1]:7600",
            "localhost:7600",
        ] {
            assert_eq!(listen(text).to_string(), text);
        }

        for (text, words) in [
            ("7600", "has no port"),
            ("localhost", "has no port"),
            ("*:7600", "not a host name"),
            ("::1:7600", "brackets"),
        ] {
            let error = text.parse::<ListenAddress>().unwrap_err().to_string();
            assert!(error.contains(words), "{text}: {error}");
        }
    }

    #[test]
    fn detects_loopback_addresses_before_binding() {
        for (text, expected) in [
            (":7600", false),
            ("0.0.0.0:7600", false),
            ("[::]:7600", false),
            ("10.0.0.7:7600", false),
            ("node-1:7600", false),
            ("127.0.0.9:7600", true),
            ("[::1]:7600", true),
            ("[::ffff:127.0.0.1]:7600", true),
            ("localhost:7600", true),
        ] {
            assert_eq!(listen(text).is_loopback(), expected, "{text}");
        }
    }

    #[tokio::test]
    async fn a_port_alone_binds_every_interface_of_both_families() {
        let listeners = listen(":0").bind().await.unwrap();
        for ip in [
            IpAddr::from(Ipv4Addr::LOCALHOST),
            Ipv6Addr::LOCALHOST.into(),
            Ipv4Addr::new(127, 3, 2, 1).into(),
        ] {
            answers(&listeners, SocketAddr::new(ip, listeners.address().port())).await;
        }
    }

    #[tokio::test]
    async fn a_name_binds_each_of_its_addresses() {
        let listeners = listen("localhost:0").bind().await.unwrap();
        let port = listeners.address().port();
        for address in resolve::addresses(&Host::localhost(), port).await.unwrap() {
            answers(&listeners, address).await;
        }
    }

    /// 192.0.2.1 is in TEST-NET-1 (RFC 5737), so it is not local.
    #[tokio::test]
    async fn a_non_local_address_is_skipped_if_another_binds() {
        let [here, there] = [Ipv4Addr::LOCALHOST, Ipv4Addr::new(192, 0, 2, 1)]
            .map(|ip| SocketAddr::new(ip.into(), 0));
        let (first, rest) = bind_each(vec![there, here]).unwrap();
        assert!(first.local_addr().unwrap().ip().is_loopback() && rest.is_empty());
        let error = bind_each(vec![there]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrNotAvailable);
        assert!(error.to_string().contains("192.0.2.1"), "{error}");
    }

    #[tokio::test]
    async fn a_port_that_is_in_use_is_a_failure() {
        let listeners = listen(":0").bind().await.unwrap();
        let port = listeners.address().port();
        for text in [format!(":{port}"), format!("localhost:{port}"), format!("127.0.0.1:{port}")] {
            let error = listen(&text).bind().await.unwrap_err();
            assert_eq!(error.source.kind(), io::ErrorKind::AddrInUse, "{error}");
            assert!(error.to_string().contains(&text), "{error}");
        }
    }

    #[tokio::test]
    async fn a_name_that_does_not_resolve_is_waited_for() {
        let address = listen("node-1.invalid:7600");
        let waiting = address.bind();
        assert!(
            tokio::time::timeout(Duration::from_millis(300), waiting).await.is_err(),
            "it waits"
        );
    }
}
