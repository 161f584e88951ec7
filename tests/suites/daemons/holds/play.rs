//! Plays the steps of a story, and keeps the ledger.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, thread};

use serde_json::Value;

use super::judge::{wait_for_agreement, wait_for_members};
use super::ledger::{Ledger, Place, Promise, Subject};
use super::story::{Pin, Share, Step, Story};
use super::world::{FILES, Verdict, World, files_of, folder_url};
use crate::fixture::{Backup, REFUSED_AGENT};

pub(super) struct Player<'a> {
    world: &'a World,
    ledger: Ledger,
    running: BTreeSet<usize>,
    full: BTreeSet<usize>,
    backups: BTreeMap<usize, Backup>,
    /// The address of each content that has been shared.
    addresses: BTreeMap<u64, String>,
}

impl<'a> Player<'a> {
    pub(super) fn play(world: &'a World, story: &Story) -> Verdict<Ledger> {
        let mut player = Self {
            world,
            ledger: Ledger::default(),
            running: BTreeSet::new(),
            full: BTreeSet::new(),
            backups: BTreeMap::new(),
            addresses: BTreeMap::new(),
        };
        world.hosts().for_each(|host| player.start(host));
        wait_for_members(world)?;
        for step in &story.steps {
            world.note(&format!("{step:?}"));
            player.step(*step)?;
        }
        for node in &world.cluster.nodes {
            player.ledger.end_for_room(&node.log());
        }
        Ok(player.ledger)
    }

    fn step(&mut self, step: Step) -> Verdict {
        let (world, nodes) = (self.world, &self.world.cluster.nodes);
        match step {
            // Without a daemon these would start a node of their own, in the daemon's folder.
            Step::Get(host, _) | Step::Share(Share { host, .. })
                if !self.running.contains(&host) => {}
            Step::Share(share) => self.share(share)?,
            Step::Unshare(host, share) => self.unshare(host, &share)?,
            Step::Edit(share) => self.edit(&share),
            Step::Delete(share) => self.delete(&share),
            Step::Get(host, share) => {
                if let Some(address) = self.addresses.get(&share.content) {
                    world.get(host, address, &share)?;
                }
            }
            Step::Pin(pin) => self.pin(pin, &FILES)?,
            Step::BrokenPin(pin) => self.pin(pin, &[FILES[0], FILES[1], "missing"])?,
            Step::Unpin(host, pin) => {
                self.ledger.end_pin(pin.folder);
                world.run(host, &format!("unpin {}", folder_url(pin.folder)))?;
            }
            Step::RefusedGet(pin) => {
                let url = folder_url(pin.folder) + FILES[0];
                let line =
                    format!("get {url} -o refused --max-age 0 -H User-Agent:{REFUSED_AGENT}");
                for host in &self.running {
                    world.run(*host, &line)?;
                }
            }
            Step::RemoveAll(host) => _ = world.run(host, "rm --all")?,
            Step::CacheSize(host, size) => {
                world.run(host, &format!("config set --cluster cache-size={size}"))?;
            }
            Step::ShareSpace(host, size) => {
                nodes[host].configure(&format!("share-space = '{size}'"));
                world.run(host, "reload")?;
            }
            Step::ExpectListed(share) => {
                if let Some(address) = self.addresses.get(&share.content)
                    && !world
                        .run(share.host, "shares --json")?
                        .stdout
                        .contains(address)
                {
                    return Err(format!(
                        "ended before its successor was acknowledged: {share:?}"
                    ));
                }
            }
            Step::Start(host) => self.start(host),
            Step::Stop(host) => {
                self.running.remove(&host);
                nodes[host].stop();
                self.ledger
                    .shift(host, Place::DeletedFile, Some(Place::Cache));
            }
            Step::Kill(host) => self.kill(host),
            Step::CutOff(host) => nodes[host].cut_off(),
            Step::Reconnect(host) => nodes[host].reconnect(),
            Step::BackUp(host) => _ = self.backups.insert(host, nodes[host].back_up()),
            Step::Restore(host) => self.restore(host)?,
            Step::TruncateRecord(host) => {
                truncate_record(nodes[host].data());
                self.ledger.confused.insert(host);
            }
            Step::FillDisk(host) => {
                self.full.insert(host);
                nodes[host].fill_disk(true);
                self.ledger.shift(host, Place::DeletedFile, None);
            }
            Step::Clock(host, offset) => {
                for (number, node) in nodes.iter().enumerate() {
                    node.set_clock(if number == host { offset } else { 0 });
                }
                self.ledger.confused.insert(host);
            }
            Step::Pause(seconds) => thread::sleep(Duration::from_secs(seconds)),
            Step::Heal => {
                self.full.clear();
                for node in nodes {
                    node.set_clock(0);
                    node.fill_disk(false);
                }
                wait_for_members(world)?;
                wait_for_agreement(world)?;
            }
        }
        Ok(())
    }

    fn start(&mut self, host: usize) {
        if self.running.insert(host) {
            self.world.cluster.nodes[host].start();
        }
    }

    fn kill(&mut self, host: usize) {
        self.running.remove(&host);
        self.world.cluster.nodes[host].kill();
        self.ledger.shift(host, Place::DeletedFile, None);
    }

    fn restore(&mut self, host: usize) -> Verdict {
        for promise in &mut self.ledger.promises {
            let url = match promise.subject {
                Subject::Share(_) => promise.url.clone(),
                Subject::Pin(folder) => folder_url(folder) + FILES[0],
            };
            if promise.copies.remove(&host).is_none()
                && self.world.run(host, &format!("has {url}"))?.code == Some(0)
            {
                promise.lost_successors += 1;
            }
        }
        self.kill(host);
        self.world.cluster.nodes[host].restore(&self.backups[&host]);
        self.ledger.confused.insert(host);
        Ok(())
    }

    fn files(&self, share: &Share) -> Vec<(PathBuf, Vec<u8>)> {
        let node = &self.world.cluster.nodes[share.host];
        files_of(share, node.path(&format!("in-{}", share.path)).as_ref())
    }

    fn share(&mut self, share: Share) -> Verdict {
        for (path, bytes) in self.files(&share) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, bytes).unwrap();
        }
        let Share { path, replicas, .. } = share;
        let mut line = vec![format!("share in-{path} --replicas {replicas} --json")];
        line.extend(share.name().map(|name| format!("--name {name}")));
        line.extend(share.keep.map(|count| format!("--keep {count}")));
        line.extend(share.is_awaited.then(|| "--wait".to_owned()));
        line.extend(share.is_copied.then(|| "--copy".to_owned()));
        line.extend(share.is_brief.then(|| "--ttl 3s".to_owned()));
        self.ledger.attempt(share);
        let done = self.world.run(share.host, &line.join(" "))?;
        if done.code != Some(0) || share.is_brief || !share.is_awaited {
            return Ok(());
        }
        let reply: Value = serde_json::from_str(&done.stdout).unwrap();
        let url = reply["address"].as_str().unwrap().to_owned();
        let mut copies = self.ready_hosts(&reply["pin"]);
        if copies.keys().filter(|it| **it != share.host).count() < replicas {
            return Err(format!("too few replicas: {share:?} gave {reply}"));
        }
        // The cache takes a copy of a folder's small files.
        if !share.is_copied && !share.is_folder() {
            let own = copies.entry(share.host);
            own.and_modify(|place| *place = Place::UsersFile(path));
        }
        self.addresses.insert(share.content, url.clone());
        self.promise(Subject::Share(share), url, copies);
        Ok(())
    }

    fn unshare(&mut self, host: usize, share: &Share) -> Verdict {
        if let Some(name) = share.name() {
            self.ledger.end_shares(|it| it.name == share.name);
            self.world.run(host, &format!("unshare {name}"))?;
        } else if let Some(address) = self.addresses.get(&share.content) {
            self.ledger.end_shares(|it| it.content == share.content);
            self.world.run(host, &format!("unshare {address}"))?;
        }
        Ok(())
    }

    fn edit(&mut self, share: &Share) {
        if let Ok(file) = fs::File::options()
            .write(true)
            .open(&self.files(share)[0].0)
        {
            file.write_all_at(b"edited", 1000).unwrap();
        }
        self.ledger
            .shift(share.host, Place::UsersFile(share.path), None);
    }

    fn delete(&mut self, share: &Share) {
        for (path, _) in self.files(share) {
            // An earlier step may have deleted it.
            let _ = fs::remove_file(path);
        }
        let can_copy = self.running.contains(&share.host) && !self.full.contains(&share.host);
        let place = can_copy.then_some(Place::DeletedFile);
        self.ledger
            .shift(share.host, Place::UsersFile(share.path), place);
    }

    fn pin(&mut self, pin: Pin, listed: &[&str]) -> Verdict {
        let url = folder_url(pin.folder);
        let hosts = (pin.copies).map_or_else(|| format!("host-{}", pin.host), |it| it.to_string());
        self.world.publish(pin.folder, listed);
        let line = format!("pin -r {url} --hosts {hosts} --wait --json");
        let done = self.world.run(pin.host, &line)?;
        self.world.publish(pin.folder, &FILES);
        if done.code == Some(0) {
            let reply = serde_json::from_str(done.stdout.lines().last().unwrap()).unwrap();
            self.ledger.end_pin(pin.folder);
            self.promise(Subject::Pin(pin.folder), url, self.ready_hosts(&reply));
        }
        Ok(())
    }

    fn ready_hosts(&self, job: &Value) -> BTreeMap<usize, Place> {
        let listed = job["hosts"].as_array().unwrap();
        let is_ready = |host: &usize| {
            let name = self.world.cluster.nodes[*host].name();
            listed
                .iter()
                .any(|it| it["name"] == name && it["ready"] == true)
        };
        let ready = self.world.hosts().filter(is_ready);
        ready.map(|host| (host, Place::Cache)).collect()
    }

    fn promise(&mut self, subject: Subject, url: String, copies: BTreeMap<usize, Place>) {
        self.world
            .note(&format!("  acknowledged {url} on {copies:?}"));
        self.ledger.promises.push(Promise {
            subject,
            url,
            copies,
            lost_successors: 0,
        });
    }
}

fn truncate_record(data: &Path) {
    for entry in fs::read_dir(data).unwrap().map(Result::unwrap) {
        if entry.file_name().to_string_lossy().starts_with("record-") {
            let file = fs::File::options().write(true).open(entry.path());
            file.unwrap().set_len(100).unwrap();
        }
    }
}
