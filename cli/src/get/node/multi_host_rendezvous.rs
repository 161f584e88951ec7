//! How commands that start together on several hosts, as under `srun`, find each other without a daemon.
//!
//! They all join one host. The command on that host listens on the port that the others dial.

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use dfnode_daemon::settings::JoinAddress;
use futures::future::join_all;
use tokio::process::Command;
use tokio::time::timeout;

use crate::config::{DEFAULT_PATH, SettingOrigin, Settings};

/// How far apart the commands may start.
pub(in crate::get) const START_SPREAD: Duration = Duration::from_secs(10);
/// How long the start waits for a name. The node looks it up again, with more patience.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long Slurm's controller may take to give an address. All hosts of a step ask it at once.
const SCONTROL_TIMEOUT: Duration = Duration::from_secs(5);
/// The limit on the members that are looked up.
const MAX_LOOKUPS: usize = 8;
/// The magic numbers of the file systems that hosts share.
const NETWORK_FILE_SYSTEMS: [i128; 7] = [
    0x6969,      // NFS
    0x0bd0_0bd0, // Lustre
    0x4750_4653, // GPFS
    0x1983_0326, // BeeGFS
    0x00c3_6400, // CephFS
    0xff53_4d42, // CIFS
    0xfe53_4d42, // SMB 2
];

/// The addresses at which another command may be about to listen. The host's own file names only daemons.
///
/// Slurm's name for a host need not resolve. Then the address that Slurm itself uses replaces it in `settings`.
pub(in crate::get) async fn places(settings: &mut Settings) -> Vec<SocketAddr> {
    if matches!(settings.origin("join"), SettingOrigin::File(file) if file == Path::new(DEFAULT_PATH))
    {
        return Vec::new();
    }
    let join = &mut settings.values.join;
    let found = resolve(join).await;
    if found.is_empty()
        && let Some(first) = first_slurm_host().filter(|first| join.contains(first))
        && let Some(address) = slurm_address(&first).await.filter(|it| *it != first)
    {
        join.retain(|member| *member != first);
        join.insert(0, address);
        return resolve(join).await;
    }
    found
}

async fn resolve(members: &[JoinAddress]) -> Vec<SocketAddr> {
    let mut lookups = Vec::new();
    for member in members.iter().take(MAX_LOOKUPS) {
        lookups.push(timeout(LOOKUP_TIMEOUT, member.target.resolve()));
    }
    let found = join_all(lookups).await;
    found.into_iter().flatten().flatten().flatten().collect()
}

/// The port of the first place that is on this host.
pub(in crate::get) fn own_port(places: &[SocketAddr]) -> Option<u16> {
    let is_own = |place: &&SocketAddr| UdpSocket::bind((place.ip(), 0)).is_ok();
    places.iter().find(is_own).map(SocketAddr::port)
}

/// Whether other hosts probably have this folder too. Its locks may not reach them.
pub(in crate::get) fn is_on_network(folder: &Path) -> bool {
    let found = folder
        .ancestors()
        .find_map(|it| rustix::fs::statfs(it).ok());
    found.is_some_and(|it| NETWORK_FILE_SYSTEMS.contains(&i128::from(it.f_type)))
}

/// The first host of this process's Slurm step, if that has several.
pub(in crate::get) fn first_slurm_host() -> Option<JoinAddress> {
    first_of_several(&std::env::var("SLURM_STEP_NODELIST").ok()?)?
        .parse()
        .ok()
}

/// Asks Slurm for the `NodeAddr` of a host.
async fn slurm_address(host: &JoinAddress) -> Option<JoinAddress> {
    let mut scontrol = Command::new("scontrol");
    scontrol.args(["show", "node", &host.to_string()]);
    let running = scontrol.stdin(Stdio::null()).kill_on_drop(true).output();
    let printed = timeout(SCONTROL_TIMEOUT, running).await.ok()?.ok()?.stdout;
    let mut fields = str::from_utf8(&printed).ok()?.split_whitespace();
    let address = fields.find_map(|field| field.strip_prefix("NodeAddr="))?;
    address.parse().ok()
}

/// Reads a list such as `gpu[01-04,07],login`.
fn first_of_several(list: &str) -> Option<String> {
    let mut parts = list.split('[');
    let mut hosts = parts.next()?.to_owned();
    for part in parts {
        let (numbers, rest) = part.split_once(']')?;
        hosts.extend([numbers.split([',', '-']).next()?, rest]);
    }
    let first = hosts.split(',').next()?;
    (first != list).then(|| first.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slurms_lists_give_their_first_host() {
        for (list, first) in [
            ("gpu-[01-04,07],login", Some("gpu-01")),
            ("a,b[1-2]", Some("a")),
            ("r[1,3]n[08-10]-ib", Some("r1n08-ib")),
            ("alone-1", None),
            ("a[1", None),
            ("", None),
        ] {
            assert_eq!(first_of_several(list).as_deref(), first, "{list}");
        }
    }
}
