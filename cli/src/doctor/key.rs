//! Checks the keys: who has another cluster key, who can read this one, and who can write any key.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use dfnode_cluster::warning_findings::platform;
use dfnode_daemon::key::{Membership, hidden_system_key, membership};
use dfnode_node::checkup::{Checkup, Relation};
use dfnode_node::cluster_key::{KEY_FILE, SYSTEM_KEY_FILE};
use dfnode_node::trusted_path::writable_key;
use dfnode_node::{Warning, identity};
use dfnode_proxy::Ca;
use dfnode_view::problems::ProblemKind;

use super::cluster::hosts;
use super::node::ExaminedNode;
use super::report::Check;
use crate::config::absolute;

const TOPIC: &str = "key";
const OPEN: &str = "there is none (--open): any host on a private network can join, read files and send wrong ones";

pub(super) fn check(subject: &ExaminedNode) -> Vec<Check> {
    let hidden = subject.settings.as_ref().and_then(|settings| {
        let mut settings = settings.clone();
        settings.data.clone_from(&subject.data);
        hidden_system_key(&membership(&settings).ok()?, &settings)
    });
    let others = subject.checkup();
    let mut checks =
        Vec::from_iter(others.and_then(|checkup| other_keys(checkup, hidden.as_ref())));
    // A node that was once started with --cluster-key remembers that key on purpose.
    let has_joined = subject.checkup().is_some_and(|checkup| checkup.members > 0);
    checks.extend(hidden.map(|it| Check::fail(TOPIC, it.problem, it.remedy).noted_if(has_joined)));
    let values = subject.settings.as_ref().map(|settings| &settings.values);
    let mut files = vec![subject.data.join(KEY_FILE), PathBuf::from(SYSTEM_KEY_FILE)];
    let named = values.and_then(|values| values.cluster_key.clone());
    files.extend(named.filter(|file| !files.contains(file)));
    checks.extend(files.iter().filter_map(|file| exposed(file)));
    files.push(subject.data.join(identity::KEY_FILE));
    files.push(Ca::key_path(&subject.data));
    let mut warnings: Vec<_> = files
        .iter()
        .filter_map(|file| writable_key(&absolute(file)))
        .collect();
    warnings.retain(|it| {
        !subject
            .problems
            .iter()
            .any(|known| known.problem.contains(&it.problem))
    });
    checks.extend(
        warnings
            .iter()
            .map(|one| Check::fail(TOPIC, &one.problem, &one.remedy)),
    );
    if !checks.iter().any(Check::is_failure) && !subject.has(ProblemKind::UnsafeKey) {
        checks.extend(own_key(subject));
    }
    checks
}

fn own_key(subject: &ExaminedNode) -> Option<Check> {
    Some(match &subject.running {
        Some((status, _)) if status.open => Check::note(TOPIC, OPEN),
        Some((_, checkup)) => Check::ok(
            TOPIC,
            format!("its fingerprint is {}", checkup.key_fingerprint),
        ),
        // An unusable key is among the faults of the configuration.
        None => match membership(subject.settings.as_ref()?).ok()? {
            Membership::Keyed(..) => Check::ok(TOPIC, "this host has a valid cluster key"),
            Membership::Open => Check::note(TOPIC, OPEN),
            Membership::Alone => {
                Check::note(TOPIC, "none found; a node without one starts a new cluster")
            }
        },
    })
}

/// Two clusters may share a network, so another key is a fault only if this node is alone or was told to join there.
fn other_keys(checkup: &Checkup, hidden: Option<&Warning>) -> Option<Check> {
    let others = hosts(checkup, |host| host.visit.same_key == Some(false))?;
    let is_wanted = checkup.hosts.iter().any(|host| {
        host.visit.same_key == Some(false)
            && matches!(host.relation, Relation::Join | Relation::Member)
    });
    let copy = format!(
        "run `dfnode key show` on a host of the cluster, put that key into the others' {KEY_FILE}, and restart their nodes"
    );
    let check = Check::fail(
        TOPIC,
        format!(
            "another cluster key than this node's ({}) is used by {others}",
            checkup.key_fingerprint
        ),
        platform().choose(
            hidden.map_or(&copy, |hidden| &hidden.remedy),
            "restart the pods that began with another Secret, with `kubectl rollout restart`",
        ),
    );
    Some(check.noted_if(checkup.members > 0 && !is_wanted))
}

fn exposed(file: &Path) -> Option<Check> {
    let others_may = |path: &Path, bit| path.metadata().is_ok_and(|found| found.mode() & bit != 0);
    let file = file.canonicalize().ok()?;
    let is_exposed = others_may(&file, 0o004)
        && file
            .ancestors()
            .skip(1)
            .all(|folder| others_may(folder, 0o001));
    let what = format!("every user of this host can read {}", file.display());
    let remedy = platform().choose(
        "take that permission away with `chmod o-rwx`",
        ProblemKind::UnsafeKey.remedy(platform()),
    );
    is_exposed.then(|| Check::fail(TOPIC, what, remedy))
}
