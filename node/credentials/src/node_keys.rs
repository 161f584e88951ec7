//! The node's own keys, `[source.NAME]`, which it uses for the local users that each names.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dfnode_http::Routes;
use dfnode_source::hubs::HubPath;
use dfnode_source::{Auth, Source, is_web, normalize};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tracing::info;
use url::Url;

use crate::environment::{LookupContext, read_variables};
use crate::login::{Login, Options, without};
use crate::providers::{has_user, place, user_name, usual_sources};

/// How soon a changed file of credentials takes effect.
const REREAD_AFTER: Duration = Duration::from_secs(1);

/// What the operator says of a source: a credential for callers who have none, or a limit on connections.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct NodeKey {
    /// The bucket, repository, owner or folder below which it is used, such as `s3://models/llm`.
    #[serde(deserialize_with = "prefix")]
    pub url: Url,
    /// The names or ids of the local users who may use it, or `*` for all. Without any, there is no credential.
    #[serde(default)]
    pub users: Vec<String>,
    /// The server, unless it is the vendor's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The bucket's region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// A file with the vendor's usual variables, as lines of `NAME=VALUE`. Default: the node's own variables.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials: Option<PathBuf>,
    /// Whether the cloud's metadata service may be asked for the role of this host.
    #[serde(default)]
    pub instance_metadata: bool,
    /// The limit on the requests that this host has open at the source. With this, `url` may be a web server's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connections: Option<NonZeroUsize>,
}

fn prefix<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Url, D::Error> {
    let url = Url::deserialize(deserializer)?;
    let is_plain = url.has_host() && url.query().is_none() && url.fragment().is_none();
    let is_plain = is_plain && !url.path().contains('*');
    let is_plain = is_plain && !(is_web(&url) && url.authority().contains('*'));
    // A key serves all revisions of a repository.
    let is_plain = is_plain && !(HubPath::of(&url).is_some() && url.path().contains('@'));
    let what = "`url` must be that of a store, a hub, HDFS or a web server, such as s3://BUCKET/FOLDER, without a pattern or revision";
    Some(url)
        .filter(|url| is_plain && (usual_sources(url.scheme()).is_some() || is_web(url)))
        .ok_or_else(|| serde::de::Error::custom(what))
}

impl NodeKey {
    /// Checks its file and its users.
    ///
    /// # Errors
    /// With a message for the operator.
    pub fn check(&self) -> Result<(), String> {
        let has_key =
            !self.users.is_empty() || self.credentials.is_some() || self.instance_metadata;
        let has_place = self.endpoint.is_some() || self.region.is_some();
        if is_web(&self.url) && (has_key || has_place || self.connections.is_none()) {
            let what = "the table of a web server or registry has only `url` and `connections`; a key needs the `url` of a \
                store, a hub or HDFS, such as s3://BUCKET/FOLDER";
            return Err(what.to_owned());
        }
        if is_web(&self.url) && (!self.url.username().is_empty() || self.url.password().is_some()) {
            return Err("`url` must not have a login".to_owned());
        }
        if let Some(path) = &self.credentials {
            let variables = read_variables(path)?;
            if variables.is_empty() {
                let usual = usual_sources(self.url.scheme()).unwrap_or_default();
                return Err(format!("{} has no variables; set {usual}", path.display()));
            }
            let routes = Arc::new(Routes::new(None, None, Vec::new()));
            let environment = LookupContext::of_process(routes, Vec::new()).with_only(variables);
            place(self.url.scheme(), &self.options(), &environment)?
                .roots
                .transpose()?;
        }
        let is_known =
            |user: &&String| *user == "*" || user.parse::<u32>().is_ok() || has_user(user);
        let unknown = self.users.iter().find(|user| !is_known(user));
        unknown.map_or(Ok(()), |user| {
            Err(format!("/etc/passwd has no user `{user}`; write its id"))
        })
    }

    fn options(&self) -> Options {
        Options {
            endpoint: self.endpoint.clone(),
            region: self.region.clone(),
            instance_metadata: self.instance_metadata,
            ..Options::default()
        }
    }

    fn admits(&self, uid: u32) -> bool {
        let is_listed = |name: &str| self.users.iter().any(|user| user == name);
        is_listed("*")
            || is_listed(&uid.to_string())
            || user_name(uid).is_some_and(|name| is_listed(&name))
    }

    /// The limit on the connections for a request with the normalized `url`.
    #[doc(hidden)]
    pub fn connections_for(&self, url: &Url) -> Option<usize> {
        let limit = self.connections.filter(|_| self.is_above(url))?;
        Some(limit.get())
    }

    /// Whether the table is more than a limit, and the normalized `url` is its own or lies below that.
    #[doc(hidden)]
    pub fn covers(&self, url: &Url) -> bool {
        let is_only_limit = self.connections.is_some()
            && self.users.is_empty()
            && (&self.endpoint, &self.region, &self.credentials) == (&None, &None, &None)
            && !self.instance_metadata;
        !is_only_limit && !is_web(&self.url) && self.is_above(url)
    }

    fn is_above(&self, url: &Url) -> bool {
        let mut own = self.url.clone();
        // Any endpoint will do. At a hub, a single name is that of an owner.
        own.set_query(url.query());
        if !matches!(HubPath::of(&own), Some(Ok(place)) if !place.has_owner()) {
            own = normalize(&own).unwrap_or(own);
        }
        let rest = url.path().strip_prefix(own.path().trim_end_matches('/'));
        let is_same_server = if is_web(url) {
            url.origin() == own.origin()
        } else {
            (url.scheme(), url.authority()) == (own.scheme(), own.authority())
        };
        is_same_server && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

/// Who wants to use a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum User {
    /// The caller needs only the key's endpoint.
    Nobody,
    /// A local user, whom the key must name.
    Local(u32),
    /// A client of the proxy, to whom the source has just given this object.
    Authorized,
}

/// What a key gives to a request.
#[derive(Debug)]
pub struct CredentialAndRoots {
    /// The credential.
    pub auth: Auth,
    /// Further trust roots in PEM, which the operator has chosen.
    pub roots: Option<Arc<[u8]>>,
}

/// How each error of a key begins.
const ERROR_START: &str = "the node's [source.";
/// What all but a key's users are told of its failure.
const BRIEF: &str = "cannot get its credential; `dfnode get` tells its users why";

/// `message` for readers who may not use the node's keys. The reason for a key's failure can quote a service or a program.
pub fn without_key_reason(message: &str) -> String {
    let Some((before, rest)) = message.split_once(ERROR_START) else {
        return message.to_owned();
    };
    let name = rest.split_once("]: ").map_or("", |(name, _)| name);
    format!("{before}{ERROR_START}{name}]: {BRIEF}")
}

/// The logins of a node's keys.
#[derive(Debug)]
pub struct NodeKeys {
    environment: LookupContext,
    source: Source,
    logins: Mutex<BTreeMap<String, LoadedKey>>,
}

#[derive(Debug)]
struct LoadedKey {
    key: NodeKey,
    /// When its files were read.
    read_at: Instant,
    login: Arc<Login>,
}

impl NodeKeys {
    /// `environment` and `source` are the node's own.
    pub fn new(environment: LookupContext, source: Source) -> Self {
        Self {
            environment,
            source,
            logins: Mutex::default(),
        }
    }

    /// Applies `keys` to the URL of a caller who has no credential.
    ///
    /// Returns the normalized URL with the endpoint of the key that covers it, and its credential if `user` may use
    /// that. A URL that names another endpoint gets no key.
    ///
    /// # Errors
    /// With a message for the user, if the URL is malformed or the credential cannot be had.
    #[dfnode_base::compiled_once]
    pub async fn apply(
        &self,
        keys: &BTreeMap<String, NodeKey>,
        url: &Url,
        user: User,
    ) -> Result<(Url, Option<CredentialAndRoots>), String> {
        let bare = without(url, &["region"]);
        let mut probe = bare.clone();
        if !url.scheme().ends_with("hdfs") {
            probe
                .query_pairs_mut()
                .clear()
                .append_pair("endpoint", "any");
        }
        let mut covering: Vec<_> = match normalize(&probe) {
            Ok(probe) => keys.iter().filter(|(_, key)| key.covers(&probe)).collect(),
            Err(_) => Vec::new(),
        };
        let admits = |key: &NodeKey| match user {
            User::Nobody => false,
            User::Local(uid) => key.admits(uid),
            User::Authorized => true,
        };
        covering.sort_by_cached_key(|(_, key)| (admits(key), key.url.path().len()));
        for (name, key) in covering.into_iter().rev() {
            let about = |error| format!("{ERROR_START}{name}]: {error}");
            let login = self.login(name, key).await.map_err(about)?;
            // The key's region replaces the caller's.
            let url = if key.region.is_some() { &bare } else { url };
            // The key's addressing style replaces the caller's too, unless the caller may not use the key.
            let keeps_style = user != User::Nobody && !admits(key);
            let url = &without(url, if keeps_style { &[] } else { &["addressing"] });
            if login.is_for(url) {
                if let User::Local(uid) = user {
                    info!(
                        key = name,
                        uid,
                        is_admitted = admits(key),
                        "a key of the node covers the URL"
                    );
                }
                let auth = if admits(key) {
                    let found = self.access(&login, url).await;
                    // The proxy logs its errors, and a service's reason may name accounts.
                    found.map_err(|why| {
                        about(if user == User::Authorized {
                            BRIEF.to_owned()
                        } else {
                            why
                        })
                    })?
                } else {
                    None
                };
                return Ok((normalize(&login.locate(url))?, auth));
            }
            if user != User::Authorized {
                info!(
                    key = name,
                    "the caller names another endpoint than the node's key"
                );
            }
        }
        Ok((normalize(url)?, None))
    }

    /// The key of `login`, for the region that the store has last named to it.
    async fn access(&self, login: &Login, url: &Url) -> Result<Option<CredentialAndRoots>, String> {
        let mut auth = login.auth(url, REREAD_AFTER).await?;
        if let Some(region) = auth
            .as_ref()
            .and_then(|it| self.source.corrected_region(url, it))
        {
            login.set_region(url, &region);
            auth = login.auth(url, REREAD_AFTER).await?;
        }
        // The node may trust the store anyway, and `dfnode config check` reports an unusable file.
        let roots = login.configured_roots().unwrap_or_default();
        Ok(auth.map(|auth| CredentialAndRoots { auth, roots }))
    }

    async fn login(&self, name: &str, key: &NodeKey) -> Result<Arc<Login>, String> {
        let mut logins = self.logins.lock().await;
        let mut loaded = logins.get_mut(name).filter(|loaded| loaded.key == *key);
        if let Some(loaded) = loaded.take_if(|it| it.read_at.elapsed() < REREAD_AFTER) {
            return Ok(Arc::clone(&loaded.login));
        }
        let environment = match &key.credentials {
            Some(path) => self.environment.with_file(path)?,
            None => self.environment.clone(),
        };
        if let Some(loaded) = loaded.filter(|it| it.login.is_current_in(&environment)) {
            loaded.read_at = Instant::now();
            return Ok(Arc::clone(&loaded.login));
        }
        let login = Login::new(key.url.scheme(), key.options(), environment)?;
        let login = Arc::new(login.ok_or("its scheme has no credentials")?);
        let loaded = LoadedKey {
            key: key.clone(),
            read_at: Instant::now(),
            login: Arc::clone(&login),
        };
        logins.insert(name.to_owned(), loaded);
        Ok(login)
    }
}

#[cfg(test)]
mod tests {
    use serde::de::IntoDeserializer as _;
    use serde::de::value::Error;

    use super::*;

    #[test]
    fn a_web_servers_url_has_no_pattern() {
        for (url, is_taken) in [
            ("https://example.org/files", true),
            ("https://example.org/files/*", false),
            ("https://*.example.org", false),
        ] {
            let parsed: Result<Url, Error> = prefix(url.into_deserializer());
            assert_eq!(parsed.is_ok(), is_taken, "{url}");
        }
    }
}
