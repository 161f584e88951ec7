//! Writes notes of the responses that the proxy relays from a hub, as the hub gives them to a caller without a login.

use std::sync::Arc;

use dfnode_content::catalogue::notes::{HubPage, Item, NoteBody, Repository, Tree};
use dfnode_content::upstream::credential::remove_login;
use dfnode_content::upstream::{head, is_unavailable};
use dfnode_http::{Body, ResponseClass, classify, copy};
use dfnode_source::hubs::{Hub, HubPath, is_hash};
use hyper::header::{HOST, HeaderValue, USER_AGENT};
use hyper::{Request, Response, StatusCode};
use serde_json::Value;
use tokio::time::Instant;

use super::noted_responses::{self, COMMIT, ERROR_CODE, NO_SUCH_FILE};
use super::path::ApiQuery;
use crate::context::ProxyContext;
use crate::tools::HubSite;

fn target_of(request: &Request<()>) -> &str {
    request
        .uri()
        .path_and_query()
        .map_or("", |target| target.as_str())
}

fn repository_of(shared: &ProxyContext, place: &HubPath) -> Option<Repository> {
    Some(Repository::of(&shared.notes, place, None)?.within(shared.client.allowlist.clone()))
}

/// Notes a page of a listing, whose request was `sent` at that time.
pub(super) fn saw_page(
    shared: &Arc<ProxyContext>,
    site: &HubSite,
    top: &HubPath,
    mut request: Request<()>,
    sent: Instant,
    mut page: HubPage,
) {
    let (listing, place) = ApiQuery::of(top, request.uri()).unzip();
    let place = place.unwrap_or_else(|| top.clone());
    let Some(repository) = repository_of(shared, &place).filter(Repository::takes_notes) else {
        return;
    };
    let repository = repository.since(sent);
    if !repository.is_news(target_of(&request), &page.json) {
        // Another client or host may have seen another commit meanwhile.
        if listing == Some(ApiQuery::Description)
            && let Some(commit) = noted_responses::commit_of(&page)
        {
            shared
                .notes
                .spawn(Box::pin(async move { repository.confirm(&commit).await }));
        }
        return;
    }
    let (client, origin) = (Arc::clone(&shared.client), site.origin.clone());
    shared.notes.spawn(Box::pin(async move {
        if remove_login(request.headers_mut()) {
            if repository.is_lately_closed().await {
                return;
            }
            let Ok(answer) = client.send_in_time(&origin, copy(&request)).await else {
                return;
            };
            if is_refusal(&answer) {
                return repository.close().await;
            }
            let Some(public) = noted_responses::take(answer).await.1 else {
                return;
            };
            page = public;
        }
        // With another parameter, a client might choose what the tree lacks.
        let query = request.uri().query().unwrap_or_default();
        let is_whole =
            query.eq_ignore_ascii_case("recursive=true&expand=false") && page.link.is_none();
        if is_whole
            && listing == Some(ApiQuery::Folder { is_recursive: true })
            && is_hash(&place.revision)
            && let Some(tree) = tree_of(&place, &page)
        {
            repository.write_tree(&place.revision, &tree).await;
        }
        let commit =
            noted_responses::commit_of(&page).filter(|_| listing == Some(ApiQuery::Description));
        let described = commit
            .as_ref()
            .and_then(|it| Some((it, noted_responses::paths_of(&page)?)));
        let paths = async {
            if let Some((commit, paths)) = described {
                repository.write_paths(commit, paths).await;
            }
        };
        let (target, record) = (target_of(&request), NoteBody::Page(page));
        tokio::join!(
            paths,
            repository.write_page(target, &record, commit.as_deref())
        );
    }));
}

fn tree_of(folder: &HubPath, page: &HubPage) -> Option<Tree> {
    let items: Vec<Value> = serde_json::from_str(&page.json).ok()?;
    let files = items.iter().filter(|item| item["type"] != "directory");
    let files = files.map(|file| {
        let path = file["path"].as_str()?.strip_prefix(&folder.path)?;
        let digest = file.get("lfs").unwrap_or(file)["oid"]
            .as_str()
            .filter(|it| is_hash(it))?;
        Some(Item::new(
            path.to_owned(),
            file["size"].as_u64(),
            Some(digest.to_owned()),
        ))
    });
    files.collect::<Option<_>>().map(Tree::new)
}

fn is_refusal(answer: &Response<Body>) -> bool {
    classify(answer.status(), answer.headers()) == ResponseClass::Denied
}

/// What a response without content says.
#[derive(PartialEq, Eq)]
enum NegativeResponse {
    Refused,
    /// This commit lacks the file.
    File(String),
    Folder,
}

impl NegativeResponse {
    fn of(answer: &Response<Body>, is_listing: bool) -> Option<Self> {
        let text = |name| answer.headers().get(name)?.to_str().ok();
        if is_refusal(answer) {
            Some(Self::Refused)
        } else if answer.status() != StatusCode::NOT_FOUND || text(ERROR_CODE)? != NO_SUCH_FILE {
            None
        } else if is_listing {
            Some(Self::Folder)
        } else {
            Some(Self::File(
                text(COMMIT).filter(|it| is_hash(it))?.to_owned(),
            ))
        }
    }
}

/// Notes that a file or folder is absent, or that the repository is refused. `place` is the file, or for a listing the
/// top folder.
pub(super) fn saw_relayed(
    shared: &Arc<ProxyContext>,
    site: &HubSite,
    place: &HubPath,
    request: &Request<()>,
    answer: &Response<Body>,
) {
    let is_listing = place.path.is_empty();
    let found = NegativeResponse::of(answer, is_listing).zip(repository_of(shared, place));
    let Some((lack, repository)) =
        found.filter(|(lack, it)| *lack == NegativeResponse::Refused || it.takes_notes())
    else {
        return;
    };
    let (client, origin, mut request) = (
        Arc::clone(&shared.client),
        site.origin.clone(),
        head(request),
    );
    request.headers_mut().remove(HOST);
    let description = format!("{}/api/{}/revision/main", site.prefix, place.name());
    let description = description
        .parse()
        .ok()
        .filter(|_| is_listing && site.hub == Hub::HuggingFace);
    shared.notes.spawn(Box::pin(async move {
        let is_known =
            matches!(&lack, NegativeResponse::File(commit) if repository.was_public(commit));
        let had_login = remove_login(request.headers_mut());
        // A filter in front of the hub may refuse just this client's headers.
        if lack == NegativeResponse::Refused {
            let agent = HeaderValue::from_static(concat!("dfnode/", env!("CARGO_PKG_VERSION")));
            *request.headers_mut() = [(USER_AGENT, agent)].into_iter().collect();
            *request.uri_mut() = description.unwrap_or_else(|| request.uri().clone());
        }
        if lack == NegativeResponse::Refused || had_login && !is_known {
            let answer = client.send_in_time(&origin, copy(&request)).await.ok();
            // Only a later answer outweighs the refusal of a client without a login.
            let is_down = answer.as_ref().is_none_or(|it| is_unavailable(it.status()));
            let stands = lack == NegativeResponse::Refused && !had_login && is_down;
            if !stands
                && answer
                    .and_then(|it| NegativeResponse::of(&it, is_listing))
                    .as_ref()
                    != Some(&lack)
            {
                return;
            }
        }
        match lack {
            NegativeResponse::Refused => repository.close().await,
            NegativeResponse::File(commit) => repository.write_absent(&commit).await,
            NegativeResponse::Folder => {
                repository
                    .write_page(target_of(&request), &NoteBody::Absent, None)
                    .await;
            }
        }
    }));
}
