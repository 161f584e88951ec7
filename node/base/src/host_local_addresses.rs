//! Recognizes names and addresses that mean a different machine on each host.
//!
//! Only nodes with the same boot id and network namespace share what a URL with such an address gives. The same holds,
//! until the node restarts, for a name that has resolved to one and for a URL that has redirected to one. The node
//! waits 2 s for a name to resolve, or 0.5 s behind a proxy on another host.

use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};

/// Names that resolvers, container engines and virtual machines give to the host that they run on.
const NAMES: &[&str] = &[
    "localhost",
    "localhost.localdomain",
    "docker.internal",
    "containers.internal",
    "minikube.internal",
    "lima.internal",
    "_gateway",
    "_outbound",
];
/// Bridges that container engines and VM managers create with the same address on every host.
const INNER_BRIDGES: &[&str] = &["docker", "podman", "virbr", "lxcbr", "lxdbr", "incusbr"];
/// Docker names a network's bridge after this many digits of the network's id.
const DOCKER_ID_DIGITS: usize = 12;

/// Whether a name or address is host-local, as far as that shows without a lookup.
pub fn is_evidently_local(host: &str) -> bool {
    host.parse()
        .map_or_else(|_| is_name_of_host(host), |ip| is_host_local(&[ip]))
}

/// Whether `name` is a well-known name for the local host.
pub fn is_name_of_host(name: &str) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    NAMES.iter().any(|own| {
        let front = name.strip_suffix(own);
        front.is_some_and(|front| front.is_empty() || front.ends_with('.'))
    })
}

/// Whether a name with these addresses is host-local.
pub fn is_host_local(addresses: &[IpAddr]) -> bool {
    let canonical = || addresses.iter().map(IpAddr::to_canonical);
    let is_own = |ip: IpAddr| ip.is_loopback() || ip.is_unspecified() || is_bridge_address(ip);
    // Many names resolve to a link-local address in addition to a global one.
    !addresses.is_empty() && (canonical().any(is_own) || canonical().all(is_link_local))
}

/// Whether `ip` is an address of this host.
pub fn is_own_address(ip: IpAddr) -> bool {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    ip.is_loopback() || interfaces.iter().any(|interface| interface.ip() == ip)
}

fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

/// Whether `ip` is this host's address on a container or VM bridge. Other hosts may use the same address.
fn is_bridge_address(ip: IpAddr) -> bool {
    // This runs for each request, and listing the interfaces takes several system calls for each of them.
    if UdpSocket::bind((ip, 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable) {
        return false;
    }
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let mut own = interfaces.iter().filter(|interface| interface.ip() == ip);
    own.any(|interface| is_inner_bridge(&interface.name))
}

/// Excludes Kubernetes' `kube-ipvs0`, whose service addresses are cluster-wide, and uplinks such as `br-ex`.
fn is_inner_bridge(name: &str) -> bool {
    let is_id =
        |id: &str| id.len() == DOCKER_ID_DIGITS && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    INNER_BRIDGES.iter().any(|front| name.starts_with(front))
        || name.strip_prefix("br-").is_some_and(is_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_local_means_any_loopback_or_all_linklocal() {
        let of = |list: &[&str]| {
            let list: Vec<IpAddr> = list.iter().map(|ip| ip.parse().unwrap()).collect();
            is_host_local(&list)
        };
        assert!(of(&["127.0.1.1", "10.0.0.1"]));
        assert!(of(&["fe80::1", "169.254.1.1"]));
        assert!(!of(&["fe80::1", "10.0.0.1"]));
        assert!(!of(&[]));
    }

    #[test]
    fn container_bridges_are_distinguished_from_uplinks() {
        for name in ["docker0", "br-1a2b3c4d5e6f", "virbr0", "podman1"] {
            assert!(is_inner_bridge(name), "{name}");
        }
        for name in ["kube-ipvs0", "br-ex", "br-lan", "eth0", "cilium_host"] {
            assert!(!is_inner_bridge(name), "{name}");
        }
    }
}
