//! Tells the catalogue which files a hub has listed for a client.

use dfnode_content::catalogue::Catalogue;
use dfnode_node::internal_api::Observer as _;
use dfnode_source::hubs::{Hub, HubPath, is_hash};
use dfnode_source::{Entry, Page};
use hyper::Request;
use percent_encoding::percent_decode_str;
use serde_json::Value;
use url::form_urlencoded;

use super::file::fetch_of;
use crate::context::ProxyContext;

/// ModelScope silently cuts a listing at this length.
const MAX_MODELSCOPE_FILES: usize = 3000;

/// Notes the response to a request about the repository `top`, if it lists all files of a folder or a page of them.
pub(super) async fn saw_listing(
    shared: &ProxyContext,
    top: &HubPath,
    asked: &Request<()>,
    json: &str,
    link: Option<&str>,
) {
    let query = asked.uri().query().unwrap_or_default();
    let json = serde_json::from_str(json).ok();
    let Some((folder, mut page)) =
        json.and_then(|json| read(top, asked.uri().path(), query, &json))
    else {
        return;
    };
    let Some(request) = fetch_of(shared, &folder, asked.headers()) else {
        return;
    };
    let catalogue = Catalogue::of(&shared.node);
    if page.commit.is_some() {
        return catalogue.saw_paths(request, &page).await;
    }
    let is_next = |link: &&str| link.split_once('>').is_some_and(|it| it.1.contains("next"));
    if let Some(link) = link.and_then(|all| all.split('<').find(is_next)) {
        let next = link
            .split(['?', '>'])
            .nth(1)
            .and_then(|query| parameter(query, "cursor"));
        page.next = Some(next.unwrap_or_default());
    }
    catalogue
        .listed(None, request, parameter(query, "cursor"), &page)
        .await;
}

/// Only the page from a repository's description names a commit.
fn read(top: &HubPath, path: &str, query: &str, json: &Value) -> Option<(HubPath, Page)> {
    let is_true = |name| {
        parameter(query, name).is_some_and(|it| it == "1" || it.eq_ignore_ascii_case("true"))
    };
    let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let rest = path.split_once(&format!("/{}", top.name()))?.1;
    let (folder, files, commit) = match (
        top.hub,
        &rest.splitn(4, '/').skip(1).collect::<Vec<_>>()[..],
    ) {
        (Hub::HuggingFace, []) => (top.clone(), &json["siblings"], Some(json["sha"].as_str()?)),
        (Hub::HuggingFace, ["revision", name]) => (
            top.at(&decode(name), ""),
            &json["siblings"],
            Some(json["sha"].as_str()?),
        ),
        (Hub::HuggingFace, ["tree", commit]) if is_hash(commit) && is_true("recursive") => {
            (top.at(commit, ""), json, None)
        }
        (Hub::ModelScope, ["repo", "files"])
            if is_true("Recursive") && parameter(query, "Root").is_none_or(|it| it.is_empty()) =>
        {
            let files = Some(&json["Data"]["Files"])
                .filter(|it| it.get(MAX_MODELSCOPE_FILES - 1).is_none())?;
            (top.at(&parameter(query, "Revision")?, ""), files, None)
        }
        _ => return None,
    };
    // Any other parameter may select some of the files.
    let known = [
        "recursive",
        "expand",
        "cursor",
        "limit",
        "Recursive",
        "Revision",
        "Root",
    ];
    let is_plain =
        form_urlencoded::parse(query.as_bytes()).all(|(name, _)| known.contains(&&*name));
    let entry = |file: &Value| {
        let first = |places: &[&str]| places.iter().find_map(|place| file.pointer(place));
        let path = first(&["/rfilename", "/path", "/Path"])?.as_str()?;
        Some(Entry {
            length: first(&["/size", "/Size"]).and_then(Value::as_u64),
            tag: first(&["/lfs/oid", "/oid", "/Sha256"])
                .and_then(Value::as_str)
                .map(str::to_owned),
            ..Entry::new(path, folder.at(&folder.revision, path).url().ok()?)
        })
    };
    let files = files
        .as_array()?
        .iter()
        .filter(|it| it["type"] != "directory" && it["Type"] != "tree");
    let mut page = Page::new(files.map(entry).collect::<Option<_>>()?, None);
    page.commit = commit.map(str::to_owned);
    commit.map_or(is_plain, is_hash).then_some((folder, page))
}

fn parameter(query: &str, name: &str) -> Option<String> {
    let mut pairs = form_urlencoded::parse(query.as_bytes());
    pairs
        .find(|(found, _)| found == name)
        .map(|(_, value)| value.into_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_lists_of_all_files_count() {
        let commit = "c".repeat(40);
        let tree = format!("/tree/{commit}");
        let about = json!({"sha": commit, "siblings": [{"rfilename": "d/a"}]});
        let items = json!([{"type": "directory", "path": "d"}, {"type": "file", "path": "d/a"}]);
        let files = json!({"Data": {"Files": [{"Type": "tree", "Path": "d"}, {"Path": "d/a"}]}});
        for (hub, path, query, json, revision) in [
            (Hub::HuggingFace, "", "", &about, Some("main")),
            (
                Hub::HuggingFace,
                "/revision/pr%2F1",
                "",
                &about,
                Some("pr/1"),
            ),
            (
                Hub::HuggingFace,
                &tree,
                "recursive=True",
                &items,
                Some(&commit),
            ),
            (Hub::HuggingFace, &tree, "recursive=False", &items, None),
            (
                Hub::HuggingFace,
                &tree,
                "recursive=True&page=2",
                &items,
                None,
            ),
            (
                Hub::ModelScope,
                "/repo/files",
                "Recursive=True&Revision=v1",
                &files,
                Some("v1"),
            ),
            (
                Hub::ModelScope,
                "/repo/files",
                "Recursive=True&Revision=v1&Root=d",
                &files,
                None,
            ),
        ] {
            let top = HubPath::top(hub, "https://h", "models", "o", "r").unwrap();
            let found = read(&top, &format!("/api/models/o/r{path}"), query, json);
            let found = found
                .as_ref()
                .map(|(folder, page)| (&*folder.revision, &*page.entries[0].path));
            assert_eq!(found, revision.map(|it| (it, "d/a")), "{path}?{query}");
        }
    }
}
