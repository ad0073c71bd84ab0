//! Listen addresses that no other test uses, so they are still free when a node restarts.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU8, Ordering};

/// A node's listen addresses, as written in the cluster file.
#[derive(Debug, Clone, Copy)]
pub struct Addresses {
    pub http: SocketAddr,
    pub peer: SocketAddr,
}

impl Addresses {
    /// Returns the addresses of node `id` in a cluster that has `ip` to itself. The ports are fixed
    /// and below the ephemeral range, so they are still free when the node restarts.
    pub fn of(id: u64, ip: IpAddr) -> Self {
        let with_port_base = |base: u64| {
            SocketAddr::new(ip, u16::try_from(base + id).expect("the port fits in 16 bits"))
        };
        Self { http: with_port_base(10_000), peer: with_port_base(20_000) }
    }
}

/// Allocates a dedicated loopback address for one cluster. Its second byte counts the clusters of
/// this process, and its last two bytes come from the process id.
pub fn loopback() -> IpAddr {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let nth = NEXT.fetch_add(1, Ordering::Relaxed);
    assert!((1..255).contains(&nth), "a test process has addresses for 254 clusters");
    let [_, _, high, low] = std::process::id().to_be_bytes();
    IpAddr::from(Ipv4Addr::new(127, nth, high, low))
}
