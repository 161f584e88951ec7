//! A network of hosts on one machine: a namespace per host, a bridge between them, a shaped link each.
//!
//! ```text
//!   peer-a ─eth0══p0─┐
//!   peer-b ─eth0══p1─┤ br0 (namespace "switch")          ══ a veth pair, token buckets on both ends
//!   source ─eth0══p2─┘
//! ```
//! [`Layout::in_two_zones`] makes two such switches, with a trunk between them, a shaped veth pair as well.
//! [`Layout::at_sites`] makes a switch for each site, with a trunk to the source's switch.
//!
//! A host sees the machine's files, with names of its own in /etc/hosts; [`Lab::add_private_root`] gives it files of
//! its own as well, as container engines need.
//!
//! Everything is named after this process, and gone when the [`Lab`] is dropped. Anything that a killed run left behind
//! is removed by the next one.

mod container;
mod delay;
mod layout;
mod link;
mod machine;
mod netns;
mod process;
mod ready;

use std::env;
use std::fmt::Write as _;
use std::fs;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::AtomicU32;
use std::thread;

pub use self::layout::Layout;
pub use self::link::{Counters, Shape};
use self::machine::Machine;
use self::netns::Netns;
pub use self::netns::owner;
pub use self::process::{Finished, Job, Process, Usage, cpu_time, run_all};
pub use self::ready::{Turn, has_programs, program, share_turn, take_turn};

/// The name under which every host finds the source.
pub const SOURCE_NAME: &str = "source.test";

/// If this environment variable is set, a failed test keeps its folder.
const KEEP: &str = "DFNODE_E2E_KEEP";
/// Counts this process's labs, to give each unique names.
static LABS: AtomicU32 = AtomicU32::new(0);

/// The hosts, the source and the switches between them.
pub struct Lab {
    hosts: Vec<Host>,
    source: Host,
    // One switch per zone. Dropped after the hosts, whose links end here.
    switches: Vec<Netns>,
    dir: tempfile::TempDir,
}

impl Lab {
    /// Builds `hosts` hosts with a link of shape `link` each, and a source behind `source_link`.
    pub fn new(hosts: usize, link: Shape, source_link: Shape) -> Self {
        Layout::new(hosts, link, source_link).build()
    }

    /// The hosts, `peer-a` first.
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// The host that origins run on.
    pub fn source(&self) -> &Host {
        &self.source
    }

    /// Shapes the links of all hosts and of the source, which must be unshaped.
    pub fn shape_links(&self, shape: Shape) {
        for host in self.hosts.iter().chain([&self.source]) {
            link::add_shapers(&host.netns, &self.switches[host.zone], &host.port, shape);
        }
    }

    /// Gives the link of the host of that number another rate.
    pub fn reshape(&self, index: usize, shape: Shape) {
        let host = &self.hosts[index];
        link::reshape(&host.netns, &self.switches[host.zone], &host.port, shape);
    }

    /// Gives the source's link another rate.
    pub fn reshape_source(&self, shape: Shape) {
        let host = &self.source;
        link::reshape(&host.netns, &self.switches[host.zone], &host.port, shape);
    }

    /// Sets the MTU of the link of `host`. Other links and trunks keep 1500.
    pub fn carry(&self, host: &Host, mtu: u16) {
        link::carry(&host.netns, &self.switches[host.zone], &host.port, mtu);
    }

    /// How many zones there are, the source's included. Each further zone has a trunk to that one.
    pub fn zones(&self) -> usize {
        self.switches.len()
    }

    /// Returns the trunk's counters as seen from the second zone, if there is a trunk.
    pub fn trunk(&self) -> Option<Counters> {
        self.trunks().first().copied()
    }

    /// Returns the counters of every trunk, as seen from the zone that it connects to the first.
    pub fn trunks(&self) -> Vec<Counters> {
        let further = self.switches[1..].iter();
        further.map(|it| link::counters(it, link::TRUNK)).collect()
    }

    /// A folder that lives as long as the lab.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Gives every host a private root that trusts `authority` (PEM) and resolves `aliases` to the source. Running
    /// processes are not affected.
    pub fn add_private_root(&mut self, authority: &str, aliases: &[&str]) {
        let mut names = self.names();
        for alias in aliases {
            writeln!(names, "{} {alias}", self.source.v4).unwrap();
        }
        let etc = [("hosts", names.as_str()), ("resolv.conf", NO_RESOLVER)];
        let lab = self.dir.path();
        for host in self.hosts.iter_mut().chain([&mut self.source]) {
            let machine =
                Machine::add_private_root(&host.netns, &host.name, &host.dir, lab, authority, &etc);
            host.machine = Some(machine);
        }
    }

    /// Gives every namespace an /etc/hosts of its own, so that names work without a DNS server.
    fn publish_names(&self) {
        let names = self.names();
        for host in self.hosts.iter().chain([&self.source]) {
            host.netns.write_etc("hosts", &names);
            host.netns.write_etc("resolv.conf", NO_RESOLVER);
        }
    }

    /// The hosts' names, as in /etc/hosts.
    fn names(&self) -> String {
        let mut names = String::from("127.0.0.1 localhost\n::1 localhost\n");
        for host in self.hosts.iter().chain([&self.source]) {
            writeln!(names, "{} {}", host.v4, host.name).unwrap();
            writeln!(names, "{} {}", host.v6, host.name).unwrap();
        }
        names
    }
}

/// Returns a command without the proxy variables of the machine that runs the tests.
fn without_proxies(program: &str) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        if name.to_string_lossy().to_lowercase().ends_with("_proxy") {
            command.env_remove(name);
        }
    }
    command
}

/// No resolver listens here, so a name that is not in /etc/hosts fails at once.
const NO_RESOLVER: &str = "nameserver 127.0.0.1\noptions attempts:1 timeout:1\n";

/// The host numbers of the source and of the first host on the lab's subnet.
const SOURCE_INDEX: u16 = 1;
const FIRST_HOST: u16 = 10;

/// `peer-a` … `peer-z`, then `peer-27` and on.
fn peer_name(index: u16) -> String {
    match u8::try_from(index) {
        Ok(small @ 0..26) => format!("peer-{}", char::from(b'a' + small)),
        _ => format!("peer-{}", index + 1),
    }
}

impl Drop for Lab {
    /// Keeps the folder, with all logs, of a test that failed while `DFNODE_E2E_KEEP` is set.
    fn drop(&mut self) {
        if thread::panicking() && env::var_os(KEEP).is_some() {
            self.dir.disable_cleanup(true);
            eprintln!("kept: {}", self.dir().display());
        }
    }
}

/// One machine of the lab: a namespace, an address of each family, a link.
pub struct Host {
    name: String,
    // Dropped before `machine`, because dropping it kills the remaining processes.
    netns: Netns,
    v4: Ipv4Addr,
    v6: Ipv6Addr,
    dir: PathBuf,
    /// The switch's end of the host's link.
    port: String,
    zone: usize,
    machine: Option<Machine>,
}

impl Host {
    fn plug_in(
        number: u32,
        tag: &str,
        index: u16,
        shape: Shape,
        switches: &[Netns],
        zone: usize,
        dir: &Path,
    ) -> Self {
        let netns = Netns::create(number, tag);
        let [high, low] = index.to_be_bytes();
        let v4 = Ipv4Addr::new(10, 99, high, low);
        let v6 = Ipv6Addr::new(0xfd99, 0, 0, 0, 0, 0, 0, index);
        let port = format!("p{index}");
        link::plug(&netns, &switches[zone], &port, v4, v6, shape);
        let dir = dir.join(tag);
        fs::create_dir(&dir).unwrap();
        let name = if index == SOURCE_INDEX {
            SOURCE_NAME.to_owned()
        } else {
            tag.to_owned()
        };
        Self {
            name,
            netns,
            v4,
            v6,
            dir,
            port,
            zone,
            machine: None,
        }
    }

    /// The name that other hosts resolve.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The IPv4 address on the lab's subnet.
    pub fn v4(&self) -> Ipv4Addr {
        self.v4
    }

    /// The IPv6 address on the lab's subnet.
    pub fn v6(&self) -> Ipv6Addr {
        self.v6
    }

    /// The number of the zone that it is in, from 0; the source is in the first.
    pub fn zone(&self) -> usize {
        self.zone
    }

    /// A folder of this host's own.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// `program`, to be run inside this host. The child's pid is the program's: `ip` and `nsenter`
    /// exec it.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        match &self.machine {
            Some(machine) => machine.command(program),
            None => self.netns.command(program),
        }
    }

    /// Runs a shell script inside this host, and panics if any of its commands fails.
    pub fn configure(&self, script: &str) {
        let mut shell = self.command("sh");
        shell.args(["-ec", script]);
        Job::new(shell).run().expect_success(script);
    }

    /// Returns the counters of this host's link, Ethernet headers included.
    pub fn counters(&self) -> Counters {
        link::counters(&self.netns, link::HOST_SIDE)
    }

    /// Replaces /etc/resolv.conf for processes started later. Has no effect on a host with a private root.
    pub fn set_resolver(&self, text: &str) {
        self.netns.write_etc("resolv.conf", text);
    }

    /// Selects TCP's congestion control for sockets that are opened later.
    pub fn set_congestion_control(&self, name: &str) {
        self.netns.set_congestion_control(name);
    }

    /// Sets the MTU of this host's interface.
    pub fn set_mtu(&self, bytes: u16) {
        let bytes = bytes.to_string();
        self.netns
            .ip(&["link", "set", link::HOST_SIDE, "mtu", &bytes]);
    }

    /// Sets the host's link up or down.
    pub fn set_link_up(&self, up: bool) {
        self.netns.ip(&[
            "link",
            "set",
            link::HOST_SIDE,
            if up { "up" } else { "down" },
        ]);
    }
}
