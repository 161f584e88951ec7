//! The notes of a folder at a web server or in a store. Only jobs write its listing.

use dfnode_api::access::task_of;
use dfnode_node::get::Fetch;
use dfnode_node::hooks::JobNote;
use dfnode_node::notes::Reach;
use dfnode_source::{Page, below, decode};
use url::{Position, Url};

use super::state::Notes;
use super::topic::{CLOSED, Topic};
use super::tree::{Item, Tree, folders_of};

/// The topic of the folder that `request` names, and the name of its listing, which covers all that selects content.
fn place_of(notes: &Notes, request: &Fetch) -> Option<(Topic, String)> {
    let name = format!("files {}", task_of(request, None));
    Some((Topic::of(&notes.node, request.url.clone())?, name))
}

/// The URL of an item. A note cannot lead out of its folder, because no member may make another ask a URL.
fn url_of(folder: &Url, item: &Item) -> Option<Url> {
    let url = match &item.url {
        Some(url) => url.parse().ok()?,
        None => below(folder, &item.path),
    };
    let is_inside = url.as_str().starts_with(&folder[..Position::AfterPath]);
    (is_inside && (url.query().is_none() || url.query() == folder.query())).then_some(url)
}

/// The notes of a job that has listed a folder without a login. Returns `None` if they cannot hold the listing.
pub(super) async fn for_job(notes: &Notes, request: &Fetch, tree: &Tree) -> Option<Vec<JobNote>> {
    let (topic, name) = place_of(notes, request)?;
    tree.items
        .iter()
        .try_for_each(|it| url_of(&request.url, it).map(drop))?;
    topic
        .for_job(vec![(name, serde_json::to_string(tree).ok()?)])
        .await
}

/// Notes whether the source still gives a job's folder to a caller without a login.
pub(super) fn note_access(notes: &Notes, request: &Fetch, is_given: bool) {
    let Some((topic, name)) = place_of(notes, request) else {
        return;
    };
    notes.spawn(Box::pin(async move {
        if let Some(listing) = topic.current(&name, Reach::Here).await {
            if !is_given {
                topic.close().await;
            } else if !topic.closure(CLOSED, Reach::Keepers).await.spares(&listing) {
                topic.reopen().await;
            }
        }
    }));
}

/// What a job has listed in the folder of `request`, or in one above it. Members are asked only for the folder itself.
pub(super) async fn recall(notes: &Notes, request: &Fetch, reach: Reach) -> Option<Page> {
    let (mut above, mut listings) = (request.clone(), Vec::new());
    let folders: Vec<_> = folders_of(request.url.path()).skip(1).collect();
    for (folder, rest) in folders {
        above.url.set_path(folder);
        let (topic, name) = place_of(notes, &above)?;
        let reach = if rest.is_empty() { reach } else { Reach::Here };
        if let Some(note) = topic.current(&name, reach).await {
            listings.push((note, topic, decode(rest)));
        }
    }
    listings.sort_by_key(|(note, ..)| note.age);
    for (note, topic, rest) in listings {
        if topic.closure(CLOSED, Reach::Keepers).await.spares(&note)
            && let Some(tree) = notes.tree(&topic, &note).await
            && tree.covers(&rest)
        {
            let tree = Some(tree.at(&rest)).filter(Tree::is_held)?;
            return tree.into_page(|item| url_of(&request.url, item));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_item_leaves_its_folder() {
        for (folder, path, url, is_taken) in [
            ("http://h/d/", "a", Some("http://h/d/a"), true),
            ("http://h/d/", "a", Some("http://other/d/a"), false),
            ("http://h/d/", "a", Some("http://h/d/../a"), false),
            ("s3://b/d/?endpoint=e", "a b", None, true),
            ("s3://b/d/?endpoint=e", "../a", None, false),
            (
                "s3://b/d/?endpoint=e",
                "a",
                Some("s3://b/d/a?endpoint=x"),
                false,
            ),
        ] {
            let mut item = Item::new(path.to_owned(), None, None);
            item.url = url.map(str::to_owned);
            assert_eq!(
                url_of(&folder.parse().unwrap(), &item).is_some(),
                is_taken,
                "{item:?}"
            );
        }
    }
}
