//! Chooses the request with which the node reads an object for a client.
//!
//! The task is that of the object's `s3://` URL, whoever reads it. The credential is the node's key, or else the client's
//! signature. A signature that covers a range is of no use to the node, so such an object is shared only if it is public.

use std::sync::Arc;

use dfnode_content::upstream::url_of;
use dfnode_node::get::Fetch;
use dfnode_source::normalize;
use dfnode_tracker::{Signature, VersionId};
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, RANGE, USER_AGENT};
use tokio::time::timeout;
use tracing::warn;
use url::Url;

use super::grants::{Grant, Grants};
use super::request::{self, Object};
use super::{CacheableGet, authorize, is_signed};
use crate::bypass::Bypass;

/// Whether a request to `url` has neither a signature nor a token.
fn is_unsigned(request: &hyper::Request<()>, url: &Url) -> bool {
    let has = |name| request.headers().contains_key(name);
    !has(AUTHORIZATION.as_str()) && !has("x-amz-security-token") && !Signature::of(url).is_there()
}

/// The request that reads an object without any credential, where the client has asked for it.
pub(super) fn anonymous(name: Url, mut web: Url, version: Option<&str>) -> Fetch {
    web.set_query(None);
    if let Some(version) = version {
        web.query_pairs_mut().append_pair("versionId", version);
    }
    Fetch::new(name).served_at(web)
}

/// Also returns what the store gives to anybody, if the request relies on that. It then holds only for that version.
pub(super) async fn choose(
    client: &CacheableGet<'_>,
    object: &Object,
) -> Result<(Fetch, Option<Arc<Grant>>), Bypass> {
    let version = client.read.version.as_deref();
    let web = url_of(client.origin, &client.request).ok_or(Bypass::OtherTarget)?;
    let name = object.url(version);
    if let Some(fetch) = with_node_key(client, name.as_ref()).await {
        return Ok((fetch, None));
    }
    let name = name.and_then(|it| normalize(&it).ok());
    if is_signed(&client.request, &RANGE) {
        let fetch = anonymous(name.ok_or(Bypass::NoKey)?, web, version);
        let public = public_grant(client, &fetch).await.ok_or(Bypass::NoKey)?;
        return Ok((fetch, Some(public)));
    }
    // The node can add a range to a request whose signature covers none.
    let mut headers = request::for_source(&client.request)?;
    let is_unsigned = is_unsigned(&client.request, &web);
    // The store's answer to the client counts for the node's request, so that must claim no less.
    let claims = if is_unsigned {
        request::claims(&client.request)?
    } else {
        Vec::new()
    };
    let mut fetch = match name {
        Some(name) if is_unsigned && claims.is_empty() => {
            // A bucket's policy may name the client's program.
            headers.retain(|(name, _)| USER_AGENT == **name);
            anonymous(name, web, version)
        }
        Some(name) => Fetch::new(name).served_at(web),
        // An `s3://` URL could mean another object.
        None => on_web(web),
    };
    fetch.headers = [headers, claims].concat();
    Ok((fetch, None))
}

fn on_web(url: Url) -> Fetch {
    let mut fetch = Fetch::new(url);
    fetch.filter = vec![request::OPERATION.to_owned()];
    fetch
}

async fn with_node_key(client: &CacheableGet<'_>, name: Option<&Url>) -> Option<Fetch> {
    let fetch = client.shared.node.with_own_key(name?).await;
    let unusable = |error: &String| {
        if client.shared.s3_grants.is_first_failure(error) {
            warn!(host = %client.origin.authority, "{error}; objects are read without that key");
        }
    };
    fetch.inspect_err(unusable).ok()?
}

/// What the store gives to the anonymous `fetch`.
async fn public_grant(client: &CacheableGet<'_>, fetch: &Fetch) -> Option<Arc<Grant>> {
    let (grants, key) = (&client.shared.s3_grants, Grants::key_of_public(&fetch.url));
    let _turn = timeout(client.shared.timeouts.response, grants.asking.enter(key)).await;
    if let Some(grant) = grants.granted.get(&key) {
        return Some(grant);
    }
    if grants.is_closed(&fetch.url) {
        return None;
    }
    let answer = authorize::anonymously(client, fetch.location()).await;
    match &answer {
        Ok(grant) => grants.granted.insert(key, Arc::clone(grant)),
        Err(Some(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)) => grants.close(&fetch.url),
        Err(_) => {}
    }
    answer.ok()
}

/// The request for the object's web URL if this host has `version` under that, and else `fetch`. A pin may name an object
/// so, and releases up to 0.5.0 have cached it so.
pub(super) async fn or_on_web(
    client: &CacheableGet<'_>,
    fetch: Fetch,
    version: VersionId,
) -> Fetch {
    if *fetch.location() == fetch.url {
        return fetch;
    }
    let (hooks, mut other) = (client.shared.node.hooks(), on_web(fetch.location().clone()));
    other.headers.clone_from(&fetch.headers);
    let task = hooks.task_of_request(other.clone()).await;
    let found = hooks.store().and_then(|it| it.locate(task, Some(version)));
    if found.is_some() { other } else { fetch }
}
