//! The URL under which a node knows a task.
//!
//! A task that is named by its URL has a public URL if its version is public. That does not hold for content that is
//! named by its digest, because private repositories contain public layers and files. Its URL is public only if that
//! very URL was asked for without a login. The store and the lists of jobs keep this fact as the URL's fragment, which
//! every release ignores.

use std::collections::BTreeSet;

use dfnode_source::hubs::HubPath;
use dfnode_source::is_web;
use dfnode_source::share::is_share;
use dfnode_store::{About, TaskSummary};
use dfnode_tracker::{Meta, TaskId, VersionId};
use serde::{Deserialize, Serialize};
use url::Url;

use super::{Audience, Confidential};
use crate::access::Access;
use crate::get::Fetch;
use crate::policy::plain;

/// An encoded ellipsis that replaces a query, which may hold secrets.
const HIDDEN_QUERY: &str = "%E2%80%A6";
const PUBLIC: &str = "public";
const PRIVATE: &str = "private";
/// The limit on the users of a private URL. Beyond it the earliest user is dropped, and sees the task again after their
/// next request.
const MAX_USERS: usize = 64;

/// What is known about the secrecy of a task's URL.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Privacy {
    /// The task has only this URL, so its version decides.
    #[default]
    OfVersion,
    /// The URL needs no login.
    Public,
    /// The URL may need one. These users have asked for it since the node started.
    Private(Vec<u32>),
}

impl Privacy {
    /// Those who may know of a task. `is_public` describes its version, if that is known.
    pub fn audience(&self, access: &Access, task: TaskId, is_public: Option<bool>) -> Audience {
        match (self, is_public, access.private_users(task, None)) {
            (Self::Private(users), ..) => Audience::Users(users.clone()),
            (_, None | Some(false), Some(users)) => {
                Audience::Users(users.iter().copied().collect())
            }
            // The source has not shown yet that the URL needs no login.
            (Self::OfVersion, None, None) => {
                let users: BTreeSet<_> = access.callers_of(task).map(|(_, it)| it.uid).collect();
                Audience::Users(users.into_iter().collect())
            }
            // A peer has named a private version, and the source has given it to no caller here.
            (Self::OfVersion, Some(false), None) if !access.has_authorized(task) => {
                Audience::OPERATORS
            }
            _ => Audience::Everybody,
        }
    }
}

/// The first URL under which a task was asked for, without login and query. It has none if only peers have asked.
#[derive(Default)]
pub struct TaskUrl {
    url: Option<Url>,
    privacy: Privacy,
}

impl TaskUrl {
    /// Reads what the store has of a task.
    pub fn restore(task: TaskId, about: &About, meta: &Meta) -> Self {
        let url = about.url.as_deref().and_then(|url| Url::parse(url).ok());
        let mut digests = about.digest.iter().chain(&meta.digest);
        let is_content = digests.any(|digest| TaskId::of_digest(digest) == task);
        let privacy = match url.as_ref().and_then(Url::fragment) {
            Some(PUBLIC) => Privacy::Public,
            None if !is_content => Privacy::OfVersion,
            Some(_) | None => Privacy::Private(Vec::new()),
        };
        let mut restored = Self {
            url: url.map(redacted),
            privacy,
        };
        restored.note_supplier(about, meta);
        restored
    }

    /// Joins the store's URL with the [`privacy`](Self::privacy) that was kept in memory.
    pub fn unpack(about: &About, privacy: Privacy) -> Self {
        let url = about.url.as_deref().and_then(|url| Url::parse(url).ok());
        let url = url.map(redacted);
        Self { url, privacy }
    }

    /// Notes a request of the user `uid`, or of a replica if there is none. Returns whether it made the URL public.
    pub fn note_request(&mut self, request: &Fetch, uid: Option<u32>) -> bool {
        if self.url.is_none() {
            self.url = Some(redacted(request.url.clone()));
            let is_marked = uid.is_none() && request.url.fragment().is_some();
            if (request.content.is_some() || is_marked) && !is_share(&request.url) {
                self.privacy = Privacy::Private(Vec::new());
            }
        }
        let Privacy::Private(users) = &mut self.privacy else {
            return false;
        };
        if self.url.as_ref().map(plain) != Some(plain(&request.url)) {
            return false;
        }
        let is_public = uid.map_or_else(
            || request.url.fragment() == Some(PUBLIC),
            |uid| Audience::of_request(request, uid) == Audience::Everybody,
        );
        if is_public {
            self.privacy = Privacy::Public;
        } else if let Some(uid) = uid.filter(|uid| !users.contains(uid)) {
            users.push(uid);
            users.drain(..users.len().saturating_sub(MAX_USERS));
        }
        is_public
    }

    /// Makes the URL of a hub's file public if its own repository has given the version to some host without a login.
    pub fn note_supplier(&mut self, about: &About, meta: &Meta) {
        let is_open = meta.public && matches!(self.privacy, Privacy::Private(_));
        let place = self.url.as_ref().filter(|_| is_open).and_then(HubPath::of);
        let (Some(Ok(place)), Some(digest)) = (place, &about.digest) else {
            return;
        };
        let repository = format!("/{}", place.name());
        let is_supplier = |authority: &String| {
            // A hash of roots or the mark of a host may follow the repository's name.
            let rest = authority.rsplit_once(&repository).map(|(_, rest)| rest);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['?', '@']))
                && VersionId::of_content(digest, authority) == meta.version
        };
        if about.authorities.iter().any(is_supplier) {
            self.privacy = Privacy::Public;
        }
    }

    /// What is known about its secrecy.
    pub const fn privacy(&self) -> &Privacy {
        &self.privacy
    }

    /// The URL for a list of tasks, or an empty text.
    pub fn for_view(
        &self,
        access: &Access,
        task: TaskId,
        meta: Option<&Meta>,
    ) -> Confidential<&str> {
        let audience = self
            .privacy
            .audience(access, task, meta.map(|it| it.public));
        Confidential::new(self.url.as_ref().map_or("", Url::as_str), audience)
    }

    /// As [`Confidential::for_node`].
    pub const fn for_node(&self) -> Option<&Url> {
        self.url.as_ref()
    }

    /// The value of [`About::url`].
    pub fn for_store(&self) -> Option<String> {
        let url = self.url.as_ref()?.as_str();
        Some(match self.privacy {
            Privacy::OfVersion => url.to_owned(),
            Privacy::Public => format!("{url}#{PUBLIC}"),
            Privacy::Private(_) => format!("{url}#{PRIVATE}"),
        })
    }
}

/// Marks the [`plain`] URL of a job's file for the hosts that copy it, if this host knows that the URL is public,
/// or that it had a query.
pub fn url_for_replicas(url: &str, stored: &TaskSummary) -> String {
    let known = TaskUrl::restore(stored.task, &stored.about, &stored.meta);
    match (known.url.filter(|known| plain(known) == url), known.privacy) {
        (Some(_), Privacy::Public) => format!("{url}#{PUBLIC}"),
        (Some(known), Privacy::OfVersion) if known.query().is_some() => {
            format!("{url}?{HIDDEN_QUERY}")
        }
        _ => url.to_owned(),
    }
}

/// Marks the URL of a replica of content whose digest this host does not know, unless it is marked as public.
pub fn presume_private(url: &mut Url) {
    if url.fragment() != Some(PUBLIC) {
        url.set_fragment(Some(PRIVATE));
    }
}

/// Drops the user info and the query, which may hold credentials, and the fragment.
fn redacted(mut url: Url) -> Url {
    // These fail only for URLs that have no user info.
    let _ = url.set_username("");
    let _ = url.set_password(None);
    // The query of a store names only its endpoint and version.
    let has_query = url.query().is_some() && is_web(&url);
    url.set_query(has_query.then_some(HIDDEN_QUERY));
    url.set_fragment(None);
    url
}
