//! A container's network as on Docker's default bridge: the same private address on every host, behind the kernel's NAT.

use std::fs;
use std::net::{Ipv4Addr, Ipv6Addr};

use super::{Host, Lab, NO_RESOLVER};

const ADDRESS: Ipv4Addr = Ipv4Addr::new(172, 17, 0, 2);

impl Lab {
    /// Makes a container on `host`, and publishes its peer port for each of `protocols`.
    pub fn add_container(&self, host: &Host, protocols: &[&str]) -> Host {
        let container = Host {
            name: format!("container on {}", host.name),
            netns: host.netns.create_beside("container"),
            v4: ADDRESS,
            v6: Ipv6Addr::UNSPECIFIED,
            dir: host.dir.join("container"),
            port: host.port.clone(),
            zone: host.zone,
            machine: None,
        };
        fs::create_dir(&container.dir).unwrap();
        container.netns.write_etc("hosts", &self.names());
        container.netns.write_etc("resolv.conf", NO_RESOLVER);
        host.netns.set("net/ipv4/ip_forward", "1");
        host.configure(&format!(
            "ip link add docker0 up type veth peer name eth0 netns {}
            ip addr add 172.17.0.1/16 dev docker0
            iptables -w -t nat -A POSTROUTING -s {ADDRESS} ! -o docker0 -j MASQUERADE",
            container.netns.name()
        ));
        for protocol in protocols {
            host.configure(&format!(
                "iptables -w -t nat -A PREROUTING -i eth0 -p {protocol} --dport 65000 -j DNAT --to {ADDRESS}"
            ));
        }
        container.configure(&format!(
            "ip addr add {ADDRESS}/16 dev eth0; ip link set eth0 up; ip route add default via 172.17.0.1"
        ));
        container
    }
}
