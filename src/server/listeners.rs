//! Where a server listens, as its user should know it.

use std::net::IpAddr;

use ratequeue_api::cluster::Port;
use ratequeue_link::ListenAddress;

/// Warns of an address that strangers may reach, where nobody is asked for a key.
pub fn warn_if_open(address: &ListenAddress, ip: IpAddr) {
    if is_open(ip) {
        tracing::warn!(
            "{address} is open: who reaches it may do everything, for --auth=off asks for no API keys. Keep it behind a \
             firewall, or give an address of a private network with --http"
        );
    }
}

/// Warns of ports that take plain text from other machines.
pub fn warn_if_plain(ports: &[Port]) {
    for port in ports {
        match port {
            Port::Http => tracing::warn!(
                "--insecure: callers may talk in plain text, which everybody on the way reads and changes"
            ),
            Port::Peer => tracing::warn!(
                "--insecure: whoever reaches the peer port is taken for a node of the cluster, and may change everything"
            ),
        }
    }
}

/// Whether addresses of the internet reach it: it is one, or stands for all that the machine has.
fn is_open(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => !(ip.is_loopback() || ip.is_private() || ip.is_link_local()),
        IpAddr::V6(ip) => !(ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_addresses_are_not_open() {
        for (ip, open) in [
            ("127.0.0.1", false),
            ("10.1.2.3", false),
            ("192.168.0.1", false),
            ("169.254.1.1", false),
            ("::1", false),
            ("fd00::1", false),
            ("fe80::1", false),
            ("::ffff:127.0.0.1", false),
            ("0.0.0.0", true),
            ("::", true),
            ("8.8.8.8", true),
            ("2001:db8::1", true),
        ] {
            assert_eq!(is_open(ip.parse().unwrap()), open, "{ip}");
        }
    }
}
