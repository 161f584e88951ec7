//! Asks a registry whether it gives some content without a login.

use std::sync::atomic::{AtomicBool, Ordering};

use dfnode_http::origin::Origin;
use dfnode_http::{classify, copy, drain};
use dfnode_node::Handle;
use dfnode_node::notes::Reach;
use dfnode_source::hubs::is_plain_404;
use hyper::header::{ACCEPT, USER_AGENT};
use hyper::{Method, Request, StatusCode};
use tokio::time::Instant;
use url::Url;

use super::images::{Content, Place, Record};
use super::{ContentPath, anonymous, question};
use crate::upstream::{Client, redirect};

/// What a repository does with a request for some content that has no login.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Given,
    WantsLogin,
    Missing,
    Unknown,
}

/// Asks the registry for `content` without a login.
pub(super) async fn ask(
    client: &Client,
    origin: &Origin,
    request: &Request<()>,
    path: ContentPath<'_>,
    content: &Content,
) -> Access {
    let was_redirected = &AtomicBool::new(false);
    let mut question = question::about(request, path);
    // A registry hides a manifest from a client that does not accept its type.
    if let (true, Ok(media_type)) = (path.is_manifest, content.media_type.parse()) {
        question.headers_mut().append(ACCEPT, media_type);
    }
    let send = |question: Request<()>| async move {
        let last = redirect::send(client, origin, copy(&question)).await?;
        was_redirected.store(last.was_redirected, Ordering::Relaxed);
        Ok(last.answer)
    };
    let Ok(answer) = anonymous::send(client, origin, &question, send).await else {
        return Access::Unknown;
    };
    let is_unnamed = !answer.headers().contains_key(question::DIGEST);
    if path.is_manifest && answer.status() == StatusCode::OK && is_unnamed {
        *question.method_mut() = Method::GET;
        let answer = Box::pin(anonymous::send(client, origin, &question, send)).await;
        if let Ok(answer) = answer
            && let Some((given, _)) = Box::pin(question::manifest_in(answer)).await
            && given.digest == content.digest
        {
            return Access::Given;
        }
        return Access::Unknown;
    }
    let is_plain = is_plain_404(answer.status(), answer.headers());
    if is_plain && question::is_replaced(client, origin, request).await {
        return Access::Unknown;
    }
    // A CDN does not speak for the repository.
    let is_own = !was_redirected.load(Ordering::Relaxed) || path.is_manifest;
    match answer.status() {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN if is_own => Access::WantsLogin,
        // Any other refusal concerns only this content, and leaves its repository open.
        status if classify(status, answer.headers()).is_refusal() => Access::Missing,
        _ if question::granted(&answer, path).as_ref() == Some(content) => {
            drain(answer).await;
            Access::Given
        }
        _ => Access::Unknown,
    }
}

/// A part of an image that an older release has noted as public, perhaps without asking for it.
pub struct UncheckedPart {
    origin: Origin,
    request: Request<()>,
    name: String,
    record: Record,
    label: String,
}

impl UncheckedPart {
    /// Returns `None` unless `url` names such a part.
    #[dfnode_base::compiled_once]
    pub async fn find(node: &Handle, url: &Url) -> Option<Self> {
        let (origin, path) = (Origin::of_url(url)?, ContentPath::of(url.path())?);
        let agent = concat!("dfnode/", env!("CARGO_PKG_VERSION"));
        let request = Request::get(url.path())
            .header(USER_AGENT, agent)
            .body(())
            .ok()?;
        let Place { name, repository } = Place::of(&request, path)?;
        let names = std::slice::from_ref(&name);
        let note = node
            .find_notes(&origin.url("/")?, names, Reach::Here)
            .await
            .pop()?
            .youngest?;
        let record = Record::of(&note).filter(|_| note.travels)?;
        (!record.is_checked && record.public_in == Some(repository)).then_some(Self {
            origin,
            request,
            name,
            record,
            label: note.label,
        })
    }

    /// Asks for it, and confirms or withdraws its note. Returns `None` if the registry gives no clear answer.
    #[dfnode_base::compiled_once]
    pub async fn check(self, client: &Client) -> Option<()> {
        let (path, asked) = (ContentPath::of(self.request.uri().path())?, Instant::now());
        let content = self.record.content.as_ref()?;
        let (record, at) = match ask(client, &self.origin, &self.request, path, content).await {
            Access::Given => (
                Record {
                    is_checked: true,
                    ..self.record
                },
                asked,
            ),
            Access::WantsLogin | Access::Missing => (Record::default(), Instant::now()),
            Access::Unknown => return None,
        };
        let (topic, mut note) = (self.origin.url("/")?, record.to_note());
        (note.age, note.label, note.travels) = (at.elapsed(), self.label, true);
        client
            .node
            .write_notes(&topic, vec![(self.name.clone(), note)])
            .await;
        client.node.hooks().send_notes(&topic, &[self.name]).await;
        Some(())
    }
}
