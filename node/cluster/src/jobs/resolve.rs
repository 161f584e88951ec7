//! Finds the files behind the names of a new job: an image's parts, and a folder's listing.

use std::sync::Arc;
use std::time::Duration;

use dfnode_content::{Selection, Walk, is_folder};
use dfnode_http::origin::Origin;
use dfnode_node::get::{Auth, Fetch, GetError, SourcePolicy};
use dfnode_node::hooks::plain;
use dfnode_node::ops::{ListFolder, Principal};
use dfnode_proxy::image::{ImageName, ImageReader, Part, RegistryLogin};
use dfnode_source::share::{Address, is_share};
use dfnode_source::supply::FILE_SCHEME;
use dfnode_source::{check_scheme, is_web};
use url::Url;

use super::Jobs;
use super::request::{Prepared, StartJob};
use crate::actor::Actor;
use crate::error::Error;

/// The limit on the files of a job. Their list takes a third of the record.
const MAX_FILES: usize = 50_000;

/// A file that the feeder will read.
#[derive(Debug)]
pub(super) struct Wanted {
    /// The name that an error shows.
    pub(super) name: String,
    pub(super) length: Option<u64>,
    pub(super) source: Source,
    /// The shared file of which it is the next version.
    pub(super) base: Option<Address>,
}

#[derive(Debug)]
pub(super) enum Source {
    Image(Arc<ImageReader>, Part),
    Url(Box<Fetch>),
}

pub(super) async fn resolve(
    jobs: &Arc<Jobs>,
    actor: &Actor,
    request: &StartJob,
) -> Result<Vec<Wanted>, Error> {
    if actor.is_remote() && !request.prepared.is_empty() {
        return Err(Error::Invalid("unknown field `prepared`".to_owned()));
    }
    let mut files = Vec::new();
    for name in &request.names {
        if let Ok(image) = name.parse::<ImageName>() {
            let shown = image.to_string();
            let reader = Arc::new(reader(jobs, actor, image, login(request, name))?);
            let parts = Box::pin(reader.parts(&request.platforms)).await;
            files.extend(
                parts
                    .map_err(|error| Error::Source(shown.clone(), error))?
                    .into_iter()
                    .map(|part| Wanted {
                        name: shown.clone(),
                        length: Some(part.length),
                        source: Source::Image(Arc::clone(&reader), part),
                        base: None,
                    }),
            );
        } else if name.parse().is_ok_and(|url| is_share(&url)) {
            if !request.include.is_empty() || !request.exclude.is_empty() {
                return Err(Error::Invalid("a job takes a share whole".to_owned()));
            }
            let parts = Box::pin(super::shares::parts_of(jobs, name)).await?;
            files.extend(parts.into_iter().map(|(file, fetch)| Wanted {
                name: file.url,
                length: Some(file.length),
                source: Source::Url(Box::new(fetch)),
                base: file.base,
            }));
        } else {
            let fetch = fetch(jobs, actor, request, name)?;
            if request.recursive || is_folder(&fetch.url) {
                files.extend(Box::pin(list(jobs, actor, request, fetch)).await?);
            } else {
                files.push(Wanted {
                    name: plain(&fetch.url),
                    length: None,
                    source: Source::Url(Box::new(fetch)),
                    base: None,
                });
            }
        }
        if files.len() > MAX_FILES {
            return Err(Error::Invalid(format!(
                "a job has at most {MAX_FILES} files; make several"
            )));
        }
    }
    Ok(files)
}

fn login(request: &StartJob, name: &str) -> RegistryLogin {
    let header = request
        .headers
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case("authorization"));
    match (request.prepared.get(name), header, request.username.clone()) {
        (Some(Prepared::Image(login)), ..) => login.clone(),
        (_, Some((_, value)), _) => RegistryLogin::Header(value.clone()),
        (_, _, Some(user)) => {
            RegistryLogin::Password(user, request.password.clone().unwrap_or_default())
        }
        (_, None, None) => RegistryLogin::Anonymous,
    }
}

/// The way to an image, if the actor may name its registry.
pub(super) fn reader(
    jobs: &Jobs,
    actor: &Actor,
    image: ImageName,
    login: RegistryLogin,
) -> Result<ImageReader, Error> {
    let (shown, config) = (image.to_string(), jobs.cx.config.borrow().proxy.clone());
    if let Some(url) = image.url() {
        check_source(jobs, actor, &url)?;
    }
    let reader = ImageReader::new(
        config,
        jobs.cx.node.clone(),
        actor.allowlist(&jobs.cx),
        image,
        login,
    );
    reader.map_err(|error| Error::Source(shown, error))
}

/// Each connection is checked too, but cached content needs none.
fn check_source(jobs: &Jobs, actor: &Actor, url: &Url) -> Result<(), Error> {
    if let Some((allowlist, origin)) = actor
        .allowlist(&jobs.cx)
        .zip(Origin::of_url(&dfnode_source::served_at(url)))
    {
        allowlist
            .check(&origin.authority, [])
            .map_err(|error| Error::Forbidden(error.to_string()))?;
    }
    jobs.cx
        .node
        .hooks()
        .policy()
        .check_url(url)
        .map_err(|blocked| Error::Source(plain(url), blocked.into()))
}

fn fetch(jobs: &Jobs, actor: &Actor, request: &StartJob, name: &str) -> Result<Fetch, Error> {
    let mut fetch = if let Some(Prepared::Url(fetch)) = request.prepared.get(name) {
        Fetch::clone(fetch)
    } else {
        let mut fetch = Fetch::new(
            name.parse()
                .map_err(|error| Error::Invalid(format!("the URL is invalid: {error}")))?,
        );
        fetch.headers = request.headers.clone().into_iter().collect();
        match request.username.clone() {
            Some(user) => fetch.with_auth(Auth::Basic {
                user,
                password: request.password.clone().unwrap_or_default(),
            }),
            None => fetch,
        }
    };
    if fetch.url.scheme() == FILE_SCHEME || check_scheme(&fetch.url).is_err() {
        let scheme = fetch.url.scheme();
        return Err(Error::Invalid(format!(
            "the node cannot read {scheme}:// URLs by itself, so no job can name them"
        )));
    }
    check_source(jobs, actor, &fetch.url)?;
    (fetch.range, fetch.pipe, fetch.source) = (None, false, SourcePolicy::Auto);
    // A job is often started just after its file was replaced.
    fetch.max_age = Some(Duration::ZERO);
    Ok(fetch.with_allowlist(actor.allowlist(&jobs.cx)))
}

async fn list(
    jobs: &Jobs,
    actor: &Actor,
    request: &StartJob,
    mut base: Fetch,
) -> Result<Vec<Wanted>, Error> {
    let patterns = |texts: &[String]| {
        let all: Result<Vec<_>, _> = texts.iter().map(|text| glob::Pattern::new(text)).collect();
        all.map_err(|error| Error::Invalid(error.to_string()))
    };
    let selection = Selection {
        include: patterns(&request.include)?,
        exclude: patterns(&request.exclude)?,
        ..Selection::default()
    };
    let path = format!("{}/", base.url.path().trim_end_matches('/'));
    base.url.set_path(&path);
    // A web server may have redirected to another, which gets no credential.
    let moved = |url: Url| {
        let mut fetch = base.clone();
        if is_web(&url) {
            return fetch.with_url(url);
        }
        fetch.url = url;
        fetch
    };
    let failed = |error| Error::Source(plain(&base.url), error);
    let mut walk = Walk::new(base.url.clone(), &selection);
    while let Some((url, cursor)) = walk.next_page() {
        let listing = ListFolder {
            request: moved(url),
            cursor,
        };
        let page = jobs
            .cx
            .node
            .call(Principal::User(actor.caller()), listing)
            .await?
            .map_err(failed)?;
        walk.add(page)
            .map_err(|what| failed(GetError::SourceFailed { what }))?;
    }
    let found = walk.finish().found;
    if found.is_empty() {
        return Err(Error::NotFound(format!(
            "{} has no matching file",
            plain(&base.url)
        )));
    }
    let wanted = found.into_values().take(MAX_FILES + 1).map(|entry| {
        check_source(jobs, actor, &entry.url)?;
        Ok(Wanted {
            name: plain(&entry.url),
            length: entry.length,
            source: Source::Url(Box::new(moved(entry.url))),
            base: None,
        })
    });
    wanted.collect()
}
