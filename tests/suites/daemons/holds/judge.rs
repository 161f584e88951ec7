//! Judges a healed cluster by the promise alone:
//!
//! 1. Every command ends, and no download gives other bytes. [`World`] checks that at each step.
//! 2. All hosts list the same shares, pins and settings.
//! 3. Whatever was acknowledged and has not ended is listed and can be read, if the faults themselves have spared one
//!    of its acknowledged copies. A name means its newest version. Copies that `rm --all` removes do not count.
//! 4. Once everything has ended, `rm --all` empties every cache.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

use super::ledger::{Ledger, Promise, Subject};
use super::world::{FILES, Verdict, World, pinned_bytes};

/// Long enough for hosts to find each other again, and to replace a copy.
const PATIENCE: Duration = Duration::from_secs(100);

/// Returns the subjects of the promises that were due.
pub(super) fn judge(world: &World, ledger: &Ledger) -> Verdict<Vec<Subject>> {
    for host in world.hosts() {
        world.run(host, "rm --all")?;
    }
    for promise in ledger.due() {
        eventually(|| read(world, ledger, promise))?;
    }
    let shares = list(world, 0, "shares")?;
    for promise in ledger.due() {
        if let Subject::Share(share) = &promise.subject {
            let name = Value::from(share.name());
            let is_it = |it: &Value| it["address"] == promise.url && it["name"] == name;
            if !shares.iter().any(is_it) {
                return Err(format!("not listed: {promise:?}"));
            }
        }
    }
    eventually(|| end_all(world))?;
    for host in world.hosts() {
        eventually(|| leftovers(world, host))?;
    }
    Ok(ledger.due().map(|it| it.subject).collect())
}

pub(super) fn wait_for_members(world: &World) -> Verdict {
    world.hosts().try_for_each(|host| {
        eventually(|| {
            let hosts = list(world, host, "hosts")?;
            let alive = hosts.iter().filter(|it| it["state"] == "alive").count();
            Ok((alive != world.hosts().len()).then(|| format!("apart: host-{host} has {hosts:?}")))
        })
    })
}

pub(super) fn wait_for_agreement(world: &World) -> Verdict {
    let lists: [(_, &[_]); 3] = [
        ("shares", &["name", "address", "owner", "expires_unix_ms"]),
        ("jobs", &["id", "names"]),
        ("config list", &["key", "value"]),
    ];
    lists.into_iter().try_for_each(|(command, fields)| {
        let row = |it: &Value| -> Value { fields.iter().map(|field| it[*field].clone()).collect() };
        let view = |host| -> Verdict<BTreeSet<_>> {
            let listed = list(world, host, command)?;
            Ok(listed.iter().map(|it| row(it).to_string()).collect())
        };
        eventually(|| {
            let first = view(0)?;
            for host in world.hosts().skip(1) {
                if let Some(odd) = view(host)?.symmetric_difference(&first).next() {
                    return Ok(Some(format!(
                        "disagreement: `{command}` has {odd} on only one of host-0 and host-{host}"
                    )));
                }
            }
            Ok(None)
        })
    })
}

/// Asks until there is no complaint. The one that outlasts [`PATIENCE`] is a violation.
fn eventually(mut complaint: impl FnMut() -> Verdict<Option<String>>) -> Verdict {
    let began = Instant::now();
    while let Some(complaint) = complaint()? {
        if began.elapsed() > PATIENCE {
            return Err(complaint);
        }
        thread::sleep(Duration::from_millis(700) + began.elapsed() / 2);
    }
    Ok(())
}

fn list(world: &World, host: usize, command: &str) -> Verdict<Vec<Value>> {
    let done = world.run(host, &format!("{command} --json"))?;
    serde_json::from_str(&done.stdout)
        .map_err(|_| format!("no list: `{command}` on host-{host} said {}", done.stderr))
}

/// Complains unless the content can be read.
fn read(world: &World, ledger: &Ledger, promise: &Promise) -> Verdict<Option<String>> {
    let lost = |why: &str| Some(format!("lost: {promise:?}: {}", why.trim()));
    let (holders, others): (Vec<_>, Vec<_>) = world
        .hosts()
        .partition(|it| promise.copies.contains_key(it));
    match &promise.subject {
        Subject::Share(share) => {
            let name = share.name().filter(|_| ledger.is_newest(share));
            let url = name.map_or_else(|| promise.url.clone(), |it| format!("dfnode://{it}"));
            let done = world.get(others.first().copied().unwrap_or(0), &url, share)?;
            Ok(lost(&done.stderr).filter(|_| done.code != Some(0)))
        }
        Subject::Pin(folder) => {
            // The source would hide a loss, so a host must have the file before it is asked for it.
            'files: for name in FILES {
                let url = format!("{}{name}", promise.url);
                for &host in holders.iter().chain(&others) {
                    if world.run(host, &format!("has {url}"))?.code == Some(0) {
                        world.run(host, &format!("get {url} -o pinned"))?;
                        let got = std::fs::read(world.cluster.nodes[host].path("pinned"));
                        if got.is_ok_and(|it| it == pinned_bytes(*folder, name)) {
                            continue 'files;
                        }
                    }
                }
                return Ok(lost(&format!("no host has {url}")));
            }
            Ok(None)
        }
    }
}

/// Ends all that is listed, and complains if there was anything.
fn end_all(world: &World) -> Verdict<Option<String>> {
    let mut commands = BTreeSet::new();
    for share in list(world, 0, "shares")? {
        let target = share["name"].as_str().or_else(|| share["address"].as_str());
        commands.insert(format!("unshare {}", target.unwrap()));
    }
    let pins = list(world, 0, "jobs")?;
    commands.extend(pins.iter().map(|pin| format!("unpin {}", pin["id"])));
    for command in &commands {
        world.run(0, command)?;
    }
    Ok((!commands.is_empty()).then(|| format!("kept for ever: {commands:?} have no effect")))
}

/// Complains if `rm --all` leaves something on a host.
fn leftovers(world: &World, host: usize) -> Verdict<Option<String>> {
    world.run(host, "rm --all")?;
    let status = world.run(host, "status --json")?;
    if serde_json::from_str::<Value>(&status.stdout).is_ok_and(|it| it["tasks"] == 0) {
        return Ok(None);
    }
    let tasks = list(world, host, "tasks")?;
    let urls: Value = tasks.iter().map(|it| it["url"].clone()).collect();
    Ok(Some(format!("kept for ever: host-{host} has {urls}")))
}
