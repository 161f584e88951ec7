//! Builds responses of a hub's API from the notes.

use std::collections::BTreeSet;

use dfnode_content::catalogue::notes::{HubPage, Item, NoteBody, Repository, Tree, WantedFiles};
use dfnode_http::{Body, StopWaitingReason};
use dfnode_node::notes::Reach;
use dfnode_source::hubs::{HubPath, is_hash};
use hyper::{Request, Response};
use serde_json::{Value, json};
use tracing::warn;
use url::form_urlencoded;

use super::file::fetch_of;
use super::noted_responses::{self, absent};
use super::path::ApiQuery;
use crate::context::ProxyContext;

/// The length of a SHA-256, which only the files in LFS have.
const LFS_DIGITS: usize = 64;
/// The length of a pointer to LFS, without the digits of the file's length.
const POINTER_BYTES: usize = 126;

/// The hub's own 404 for a file that is noted as absent. Clients take any other for a failure.
pub(super) async fn absent_file(
    shared: &ProxyContext,
    place: &HubPath,
    asked: &Request<()>,
) -> Option<Response<Body>> {
    let caller = fetch_of(shared, place, asked.headers())?;
    let noted = Repository::of(&shared.notes, place, None)?
        .for_caller(&caller, None)
        .await
        .recall_file(WantedFiles::Unstated, Reach::Here)
        .await?;
    noted.file.is_none().then(|| absent(Some(noted.commit)))
}

/// The response to a request about the repository of `top`, with this `form` as its body.
pub(super) async fn listing(
    shared: &ProxyContext,
    top: &HubPath,
    asked: &Request<()>,
    form: &[u8],
    outage_reason: Option<StopWaitingReason>,
) -> Option<Response<Body>> {
    let uri = asked.uri();
    let (listing, mut place) =
        ApiQuery::of(top, uri).map_or_else(|| (None, top.clone()), |(it, place)| (Some(it), place));
    let repository = |place: &HubPath| Repository::of(&shared.notes, place, None);
    if !place.has_owner() {
        place = repository(&place)?
            .recall_owner(Reach::Wide)
            .await
            .unwrap_or(place);
    }
    let target = uri
        .path_and_query()?
        .as_str()
        .replacen(&top.name(), &place.name(), 1);
    let caller = fetch_of(shared, &place, asked.headers())?;
    let repository = repository(&place)?.for_caller(&caller, outage_reason).await;
    let tree = async {
        let listing = listing?;
        let (commit, tree, meaning) = repository.recall_tree(WantedFiles::Unstated).await?;
        if let Some(meaning) = meaning {
            warn!("{meaning}");
        }
        Some((listing, (commit, tree)))
    };
    match tokio::join!(repository.recall_page(&target), tree) {
        (Some(NoteBody::Page(page)), None) => Some(noted_responses::response(page)),
        // The hub's own page has more details, but may be of another commit.
        (Some(NoteBody::Page(page)), Some((_, (commit, _))))
            if page.link.is_none()
                && (is_hash(&place.revision)
                    || noted_responses::commit_of(&page).as_ref() == Some(&commit)) =>
        {
            Some(noted_responses::response(page))
        }
        (_, Some((listing, (commit, tree)))) => Some(
            match worded(listing, &place.at(&commit, &place.path), &tree, form) {
                Some(json) => noted_responses::response(HubPage { json, link: None }),
                None => absent(Some(commit)),
            },
        ),
        (Some(NoteBody::Absent), None) => Some(absent(None)),
        (_, None) => None,
    }
}

/// The hub's JSON for the `tree` of the folder at `place`, which names a commit. Git has no empty folders.
fn worded(listing: ApiQuery, place: &HubPath, tree: &Tree, form: &[u8]) -> Option<String> {
    tree.below("").next()?;
    let named: BTreeSet<_> = form_urlencoded::parse(form)
        .filter(|it| it.0 == "paths")
        .map(|it| it.1)
        .collect();
    let is_wanted = |path: &str| match listing {
        ApiQuery::Folder { is_recursive } => is_recursive || !path.contains('/'),
        ApiQuery::Paths | ApiQuery::Description => named.contains(path),
    };
    if listing == ApiQuery::Description {
        let files = array(
            tree.below("")
                .map(|it| json!({"rfilename": it.path, "size": it.length})),
        );
        let (id, sha) = (json!(place.repository), json!(place.revision));
        return Some(format!(
            r#"{{"id":{id},"sha":{sha},"private":false,"gated":null,"tags":[],"siblings":{files}}}"#
        ));
    }
    let folders = tree
        .below("")
        .flat_map(|it| it.path.match_indices('/').map(|(at, _)| &it.path[..at]));
    let folders: BTreeSet<_> = folders.filter(|path| is_wanted(path)).collect();
    // The notes lack the ids of folders, and clients only require the field.
    let folder = |path| json!({"type": "directory", "path": format!("{}{path}", place.path), "size": 0, "oid": ""});
    let files = tree.below("").filter(|it| is_wanted(&it.path));
    Some(array(
        folders
            .into_iter()
            .map(folder)
            .chain(files.map(|it| file(place, it))),
    ))
}

fn file(folder: &HubPath, item: &Item) -> Value {
    let (path, size) = (
        format!("{}{}", folder.path, item.path),
        item.length.unwrap_or_default(),
    );
    let mut file = json!({"type": "file", "path": path, "size": size, "oid": item.tag});
    if item.tag.as_ref().is_some_and(|tag| tag.len() == LFS_DIGITS) {
        let pointer = POINTER_BYTES + size.to_string().len();
        file["lfs"] = json!({"oid": item.tag, "size": size, "pointerSize": pointer});
    }
    file
}

/// Values take far more memory than their text.
fn array(values: impl Iterator<Item = Value>) -> String {
    let texts: Vec<_> = values.map(|value| value.to_string()).collect();
    format!("[{}]", texts.join(","))
}

#[cfg(test)]
mod tests {
    use dfnode_source::hubs::Hub;

    use super::*;

    #[test]
    fn each_request_gets_its_part_of_the_tree() {
        let top = HubPath::top(Hub::HuggingFace, "h", "models", "o", "r").unwrap();
        let tree = Tree::new(
            ["a", "b/c/d"]
                .map(|path| Item::new(path.to_owned(), None, None))
                .into(),
        );
        for (rest, expected) in [
            ("tree/main", "b a"),
            ("tree/main?recursive=True", "b b/c a b/c/d"),
            ("tree/refs%2Fpr%2F1/x%2Fy", "x/y/b x/y/a"),
            ("paths-info/main", "b/c a"),
        ] {
            let uri = format!("/api/models/o/r/{rest}").parse().unwrap();
            let (listing, place) = ApiQuery::of(&top, &uri).unwrap();
            let json = worded(listing, &place, &tree, b"paths=a&paths=b%2Fc&paths=z").unwrap();
            let items: Vec<Value> = serde_json::from_str(&json).unwrap();
            let paths: Vec<_> = items
                .iter()
                .map(|it| it["path"].as_str().unwrap())
                .collect();
            assert_eq!(paths.join(" "), expected, "{rest}");
        }
    }
}
