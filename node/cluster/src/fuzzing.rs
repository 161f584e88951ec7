//! The fuzz targets listed in `docs/internals/fuzzing.md`. Compiled only for fuzzing and tests.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use dfnode_api::policy::block_rule;
use dfnode_content::Target;
use dfnode_content::image::{ImageName, listed_parts};
use dfnode_content::share::List;
use dfnode_record::{
    HashHint, PublicKey, PullReply, PullRequest, Record, SecretKey, Signer as _, UnsignedEntry,
};
use dfnode_view::downloads::CELLS;
use dfnode_view::problems::Problem;
use dfnode_view::{Question, Summary};
use tokio::time::Instant;

use crate::entries::{block, describe, setting};
use crate::jobs::{self, StartJob};
use crate::members::roster::{Label, MemberCard, Roster};

const OPERATOR: SecretKey = SecretKey::from_bytes([1; 32]);

fn is_plain(text: &str) -> bool {
    !text.contains(char::is_control)
}

/// Checks that no message or file makes a record with an admin take an entry.
pub fn messages(bytes: &[u8]) {
    let mut record = Record::new([OPERATOR.public()].into());
    if let Some(hint) = HashHint::decode(bytes) {
        assert_eq!(HashHint::decode(&hint.encode()), Some(hint));
    }
    if let Ok(pull) = serde_json::from_slice::<PullRequest>(bytes) {
        assert_eq!(record.page(&pull).entries, []);
    }
    if let Ok(page) = serde_json::from_slice::<PullReply>(bytes) {
        let refused = record.apply(0, page.entries).refused;
        assert!(refused.iter().all(|(entry, _)| is_plain(&describe(entry))));
    }
    if let Ok(reply) = serde_json::from_slice::<Summary>(bytes) {
        summaries(&reply);
    }
    crate::record::file_format::read_into(&mut record, &String::from_utf8_lossy(bytes));
    assert_eq!(record.starting_with("").count(), 0);
}

/// Checks that a member's summary merges, and is shown as plain text.
fn summaries(reply: &Summary) {
    let (mut summary, question) = (reply.clone(), Question::Loads);
    summary.merge(reply.clone(), &question);
    let summary = summary.fitted(&question);
    assert_eq!(summary.spread.copies().len(), CELLS);
    let problems = summary
        .findings
        .into_iter()
        .map(|it| Problem::from(it).problem);
    let downloads = summary
        .downloads
        .into_iter()
        .map(|it| it.explained().explanation);
    let content = summary.content.finish().0.into_iter().map(|it| it.name);
    assert!(
        problems
            .chain(downloads)
            .chain(content)
            .all(|text| is_plain(&text))
    );
}

/// Signs lines of `KEY VALUE`. Checks that their order does not matter, and that all that is shown of them is plain text.
pub fn entries(bytes: &[u8]) {
    let draft = |line: &str| {
        let (key, value) = line
            .split_once(' ')
            .map_or((line, None), |(key, value)| (key, Some(value.to_owned())));
        UnsignedEntry {
            key: key.to_owned(),
            number: 1,
            value,
            delegate: Some(OPERATOR.public()),
            ..UnsignedEntry::default()
        }
    };
    let text = String::from_utf8_lossy(bytes);
    let mut all: Vec<_> = text
        .lines()
        .take(8)
        .map(|line| draft(line).sign(&OPERATOR))
        .collect();
    let [record, reversed] = [(); 2].map(|()| {
        let mut record = Record::new(BTreeSet::new());
        all.reverse();
        record.apply(0, all.clone());
        record
    });
    assert_eq!(record.hash(), reversed.hash());
    assert!(all.iter().all(|entry| is_plain(&describe(entry))));
    assert!(
        block::blocks(&record)
            .all(|(_, it)| is_plain(&it.rule) && it.reason.is_some_and(|it| is_plain(&it)))
    );
    assert!(
        setting::in_effect(&record, "z")
            .iter()
            .all(|(key, it)| is_plain(key) && is_plain(&it.value))
    );
    let roster = Roster::default().next(
        Instant::now(),
        (1..4)
            .map(|number| crate::members::roster::example(number, |_| {}))
            .collect(),
    );
    for view in jobs::unsurveyed(&record, &roster) {
        let hosts = view
            .hosts
            .iter()
            .flat_map(|host| [&host.name, &host.address].into_iter().chain(&host.problem));
        assert!(
            view.names
                .iter()
                .chain(&view.error)
                .chain([&view.place])
                .chain(hosts)
                .all(|text| is_plain(text))
        );
    }
}

/// Checks that names, rules, labels and keys read the same again, and that requests, cards and manifests cannot panic.
pub fn texts(bytes: &[u8]) {
    let text = &*String::from_utf8_lossy(bytes);
    if let Ok(image) = text.parse::<ImageName>() {
        assert_eq!(
            image.url().and_then(|url| url.as_str().parse().ok()),
            Some(image)
        );
    }
    assert!(
        text.parse()
            .map_or(true, |it: Target| is_plain(&it.to_string()))
    );
    if let Ok(rule) = block_rule(text) {
        assert!(is_plain(&rule));
    }
    if let Some((url, range)) = crate::child_clusters::read_request(text) {
        assert!(dfnode_source::is_web(&url) && url.password().is_none() && !range.is_empty());
    }
    if let Ok(target) = text.parse::<dfnode_source::share::Target>() {
        assert_eq!(target.url().as_str().parse(), Ok(target));
    }
    if let Ok(label) = text.parse::<Label>() {
        assert_eq!(label.to_string().parse(), Ok(label));
    }
    assert!(text.parse::<PublicKey>().is_err() || text.parse::<SecretKey>().is_err());
    assert!(MemberCard::decode(bytes).is_none_or(|card| is_plain(&card.name)));
    assert_ne!(
        listed_parts(bytes, &["linux/amd64".to_owned()]),
        Ok(Vec::new())
    );
    let requests = serde_json::from_slice::<StartJob>(bytes)
        .ok()
        .into_iter()
        .chain(crate::api::harbor::read(bytes));
    for spec in requests.filter_map(|request| request.spec().ok()) {
        assert!(
            is_plain(&spec.name())
                && is_plain(&spec.hosts.to_string())
                && spec.hosts.count != Some(0)
        );
    }
}

/// Checks that a folder's list which is accepted leads nowhere outside its folder.
pub fn lists(bytes: &[u8]) {
    let Ok(list) = List::parse(bytes) else {
        return;
    };
    assert_eq!(List::parse(&list.encode()).as_ref(), Ok(&list));
    assert!(list.bases(&list).iter().all(Option::is_none));
    let (files, links) = (list.files.iter(), list.links.iter());
    let others = files.map(|it| &it.path).chain(links.map(|it| &it.path));
    for path in list
        .folders
        .iter()
        .map(|it| &it.path)
        .chain(others)
        .map(Path::new)
    {
        assert!(
            path.components()
                .all(|it| matches!(it, Component::Normal(_)))
        );
        let mut above = path.ancestors().skip(1);
        assert!(above.all(|it| link_at(&list, it).is_none()));
        follow(&list, &mut PathBuf::new(), path, &mut 40);
    }
}

fn link_at<'a>(list: &'a List, path: &Path) -> Option<&'a Path> {
    let link = list.links.iter().find(|it| Path::new(&it.path) == path)?;
    Some(Path::new(&link.target))
}

/// Resolves `path` from `here` as the kernel would, and panics if that leaves the folder. `None` is a loop.
fn follow(list: &List, here: &mut PathBuf, path: &Path, links_left: &mut u32) -> Option<()> {
    for step in path.components() {
        match step {
            Component::CurDir => {}
            Component::ParentDir => assert!(here.pop()),
            Component::RootDir | Component::Prefix(_) => panic!("an absolute path"),
            Component::Normal(name) => match link_at(list, &here.join(name)) {
                Some(target) => {
                    *links_left = links_left.checked_sub(1)?;
                    follow(list, here, target, links_left)?;
                }
                None => here.push(name),
            },
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_corpora_pass() {
        dfnode_testkit::corpus::replay(&[
            ("steering_messages", messages),
            ("steering_entries", entries),
            ("steering_texts", texts),
            ("steering_lists", lists),
        ]);
    }
}
