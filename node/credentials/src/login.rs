//! The endpoint and the current credential for the URLs of one scheme.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use dfnode_source::aws_endpoints::in_region;
use dfnode_source::hubs::HubPath as HubPlace;
use dfnode_source::{Auth, normalize};
use parking_lot::Mutex;
use reqsign_core::time::Timestamp;
use tokio::time::{Instant, timeout};
use tracing::warn;
use url::Url;

use crate::environment::LookupContext;
use crate::providers::{self, DefaultEndpoint};

/// A credential is renewed when half of its time has passed, and at the latest this long before it expires.
const MAX_MARGIN: Duration = Duration::from_mins(10);
/// How long a valid credential is used after its renewal has failed, before the next attempt.
const RENEWAL_PAUSE: Duration = Duration::from_secs(30);
/// How long downloads wait for an early renewal.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The parameters of a URL that select its server.
const SERVER: [&str; 2] = ["endpoint", "addressing"];

/// What the user says. It overrides the environment.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The server.
    pub endpoint: Option<String>,
    /// The bucket's region.
    pub region: Option<String>,
    /// A hub's revision, or an object's version.
    pub revision: Option<String>,
    /// Whether to look for no credential.
    pub anonymous: bool,
    /// Whether the cloud's metadata service may be asked for the role of this host.
    pub instance_metadata: bool,
    /// The credential.
    pub auth: Option<Auth>,
    /// The key file of a Google service account.
    pub key_file: Option<String>,
}

/// Gives URLs of one scheme their endpoint and credential.
#[derive(Debug)]
pub struct Login {
    scheme: String,
    options: Options,
    environment: LookupContext,
    place: DefaultEndpoint,
    corrections: Mutex<LearnedCorrections>,
    /// Locked during a lookup, so that many downloads wait for one.
    current: tokio::sync::Mutex<Option<CachedCredential>>,
}

/// What failures have shown.
#[derive(Debug, Default)]
struct LearnedCorrections {
    /// The regions that the store has named, by bucket.
    regions: BTreeMap<String, String>,
    /// The configured roots, once the node has distrusted the server.
    roots: Option<Arc<[u8]>>,
    /// Whether the node is of a release that knows no `addressing`.
    is_node_old: bool,
}

#[derive(Debug)]
struct CachedCredential {
    auth: Option<Auth>,
    /// Why there is none or no newer one, if something went wrong.
    trouble: Option<String>,
    found_at: Instant,
    /// `None` if no expiry is known.
    renew_at: Option<Instant>,
    expires_at: Option<Instant>,
}

impl Login {
    /// Returns `None` for a scheme that has no credentials of its own.
    ///
    /// # Errors
    /// With a message for the user, if the vendor's configuration is malformed.
    pub fn new(
        scheme: &str,
        options: Options,
        environment: LookupContext,
    ) -> Result<Option<Self>, String> {
        if providers::usual_sources(scheme).is_none() {
            return Ok(None);
        }
        let place = providers::place(scheme, &options, &environment)?;
        let roots = place.roots.as_ref().and_then(|it| it.as_deref().ok());
        Ok(Some(Self {
            scheme: scheme.to_owned(),
            options,
            environment: environment.for_login(roots),
            place,
            corrections: Mutex::default(),
            current: tokio::sync::Mutex::default(),
        }))
    }

    /// Whether `environment` has the same variables, and its files still name the same server. A file that has become
    /// malformed changes nothing.
    pub(crate) fn is_current_in(&self, environment: &LookupContext) -> bool {
        let place = providers::place(&self.scheme, &self.options, environment).ok();
        self.environment.has_variables_of(environment) && place.is_none_or(|it| it == self.place)
    }

    /// Adds the endpoint or region, the bucket's style and the revision to `url`, unless it has its own.
    pub fn locate(&self, url: &Url) -> Url {
        let located = self.at_server(url);
        let style = self.place.addressing.as_ref();
        let Some(style) = style.filter(|_| !self.corrections.lock().is_node_old) else {
            return located;
        };
        let mut styled = located.clone();
        styled.query_pairs_mut().append_pair("addressing", style);
        let (normal, own) = (normalize(&located), self.at_server(&without(url, &SERVER)));
        if normal == normalize(&own) && normal != normalize(&styled) {
            styled
        } else {
            located
        }
    }

    fn corrected_region(&self, url: &Url) -> Option<String> {
        self.corrections
            .lock()
            .regions
            .get(url.authority())
            .cloned()
    }

    fn at_server(&self, url: &Url) -> Url {
        let is_hub = HubPlace::of(url).is_some();
        let DefaultEndpoint {
            endpoint, region, ..
        } = self.place.clone();
        let region = region.filter(|_| !is_hub && endpoint.is_none());
        let version = if is_hub { "revision" } else { "versionId" };
        let mut located = url.clone();
        let revision = self.options.revision.clone();
        for (name, value) in [
            ("endpoint", endpoint),
            ("region", region),
            (version, revision),
        ] {
            // The host of an HDFS URL is its endpoint.
            if let Some(value) = value.filter(|_| !self.scheme.ends_with("hdfs"))
                && !url.query_pairs().any(|(given, _)| given == name)
            {
                located.query_pairs_mut().append_pair(name, &value);
            }
        }
        match self.corrected_region(url) {
            Some(region) => in_region(&located, &region),
            None => located,
        }
    }

    /// Whether the credential is meant for the server of `url`. A URL from a stranger may name any endpoint.
    pub fn is_for(&self, url: &Url) -> bool {
        if url.query().is_none() {
            return true;
        }
        let plain = without(url, &SERVER);
        let [own, named] = [&plain, url].map(|url| self.locate(url));
        own == named || normalize(&own) == normalize(&named)
    }

    /// Corrects the region of the bucket of `url` to the one that the store has named.
    pub fn set_region(&self, url: &Url, region: &str) {
        self.corrections
            .lock()
            .regions
            .insert(url.authority().to_owned(), region.to_owned());
    }

    /// Learns from the message of a failure that the node distrusts the server, or knows no `addressing`.
    ///
    /// # Errors
    /// With a message for the user, if the configured roots are needed and cannot be used.
    pub fn adapt_to(&self, failure: &str) -> Result<(), String> {
        if failure.contains("--cacert") {
            self.corrections.lock().roots = self.configured_roots()?;
        }
        self.corrections.lock().is_node_old |= failure.contains("write `%3F`");
        Ok(())
    }

    /// The roots that a request must bring. Only callers with equal roots share content, so there are none until the node
    /// has distrusted the server.
    pub fn needed_roots(&self) -> Option<Arc<[u8]>> {
        self.corrections.lock().roots.clone()
    }

    pub(crate) fn configured_roots(&self) -> Result<Option<Arc<[u8]>>, String> {
        self.place.roots.clone().transpose()
    }

    /// Returns the credential for `url`, if there is one. It is looked up anew if it expires soon, or is older than `max_age`
    /// and has no known expiry.
    ///
    /// # Errors
    /// With a message for the user, if a configured credential cannot be had.
    #[dfnode_base::compiled_once]
    pub async fn auth(&self, url: &Url, max_age: Duration) -> Result<Option<Auth>, String> {
        let is_due = |it: &CachedCredential| {
            it.renew_at.map_or_else(
                || it.found_at.elapsed() >= max_age,
                |at| at <= Instant::now(),
            )
        };
        self.look_up_if(url, is_due).await
    }

    /// Looks the credential up anew, unless that has happened after `refused`.
    ///
    /// # Errors
    /// As [`Self::auth`].
    #[dfnode_base::compiled_once]
    pub async fn renew(&self, url: &Url, refused: Instant) -> Result<Option<Auth>, String> {
        self.look_up_if(url, |it| it.found_at < refused).await
    }

    async fn look_up_if(
        &self,
        url: &Url,
        is_due: impl Fn(&CachedCredential) -> bool,
    ) -> Result<Option<Auth>, String> {
        let mut current = self.current.lock().await;
        if current.as_ref().is_none_or(is_due) {
            let began = Instant::now();
            let is_early = |it: &CachedCredential| {
                it.renew_at <= Some(began) && it.expires_at > Some(began + 2 * RENEWAL_TIMEOUT)
            };
            let limit = if current.as_ref().is_some_and(is_early) {
                RENEWAL_TIMEOUT
            } else {
                Duration::MAX
            };
            let found = timeout(limit, self.boxed_look_up()).await;
            let found = found.unwrap_or_else(|_| Err("its source is busy or slow".to_owned()));
            let now = Instant::now();
            let trouble = found
                .as_ref()
                .map_or_else(|why| Some(why.clone()), |it| it.trouble.clone());
            match (
                current.as_mut().filter(|it| it.expires_at > Some(now)),
                trouble,
            ) {
                (Some(valid), Some(trouble)) => {
                    // The service's reason may name accounts, so only the credential's users see it.
                    warn!(
                        scheme = self.scheme,
                        "cannot renew a credential; using it until it expires"
                    );
                    valid.renew_at = valid.expires_at.min(Some(now + RENEWAL_PAUSE));
                    (valid.found_at, valid.trouble) = (now, Some(trouble));
                }
                _ => *current = Some(found?),
            }
        }
        let mut auth = current.as_ref().and_then(|current| current.auth.clone());
        if let Some(Auth::Key { region, .. }) = &mut auth {
            *region = self
                .corrected_region(url)
                .or_else(|| self.place.region.clone());
        }
        Ok(auth)
    }

    /// Hides the vendors' futures. Nested in those of the proxy, they exceed the compiler's limit on recursion.
    fn boxed_look_up(
        &self,
    ) -> Pin<Box<dyn Future<Output = Result<CachedCredential, String>> + Send + '_>> {
        Box::pin(self.look_up())
    }

    async fn look_up(&self) -> Result<CachedCredential, String> {
        let found = match &self.options.auth {
            Some(auth) => Some((auth.clone(), None)),
            None if self.options.anonymous => None,
            None => providers::credential(&self.scheme, &self.options, &self.environment)
                .await
                .map_err(|error| {
                    format!(
                        "cannot get the credential for {}:// URLs: {}",
                        self.scheme,
                        self.environment.explain(&error)
                    )
                })?,
        };
        let (auth, expiry) = found.unzip();
        let now = Instant::now();
        let left = expiry.flatten().map(|expiry| {
            let left = expiry
                .as_second()
                .saturating_sub(Timestamp::now().as_second());
            Duration::from_secs(left.try_into().unwrap_or(0))
        });
        Ok(CachedCredential {
            trouble: self.environment.take_trouble().filter(|_| auth.is_none()),
            auth,
            found_at: now,
            renew_at: left
                .and_then(|left| now.checked_add(left.saturating_sub(MAX_MARGIN).max(left / 2))),
            expires_at: left.and_then(|left| now.checked_add(left)),
        })
    }

    /// Says what to do about a refusal of a request with `auth`. If the source has given a reason, that is not second-guessed.
    #[dfnode_base::compiled_once]
    pub async fn advice(&self, url: &Url, auth: Option<&Auth>, has_reason: bool) -> String {
        let usual = providers::usual_sources(&self.scheme).unwrap_or_default();
        let trouble = self
            .current
            .lock()
            .await
            .as_ref()
            .and_then(|it| it.trouble.clone());
        let has_roles =
            matches!(&*self.scheme, "s3" | "gs" | "abs" | "oss") && !self.options.instance_metadata;
        let role = if has_roles {
            "; to use the role of this host, add --instance-metadata"
        } else {
            ""
        };
        let profile = self
            .environment
            .get(&["AWS_DEFAULT_PROFILE", "AWS_PROFILE"]);
        let profile = profile.filter(|_| self.scheme == "s3" && auth.is_none());
        let trouble = trouble.or_else(|| Some(format!("the profile `{}` has none", profile?)));
        match (auth, trouble) {
            (Some(_), Some(trouble)) => format!("renewing the credential failed too: {trouble}"),
            (Some(Auth::Key { id, .. }), _) if has_reason => {
                format!("the request was signed with the key {id}")
            }
            (Some(_), _) if has_reason => String::new(),
            (Some(_), _) if self.options.auth.is_some() => {
                "check the credential in your flags, and its right to read this".to_owned()
            }
            (Some(Auth::Key { id, .. }), _) => {
                format!("check the key {id}, its secret, and its right to read this ({usual})")
            }
            (Some(_), _) => format!("check the credential and its right to read this ({usual})"),
            (None, _) if self.options.anonymous => {
                "it needs a credential; leave out --anonymous".to_owned()
            }
            (None, _) if !self.is_for(url) => {
                "an endpoint in a URL gets no credential; name it with --endpoint".to_owned()
            }
            (None, Some(trouble)) => format!("found no credential, because {trouble}{role}"),
            (None, None) => format!(
                "found no credential of yours, and the node has none that works; set {usual}{role}"
            ),
        }
    }
}

/// `url` without the parameters of these names.
pub(crate) fn without(url: &Url, names: &[&str]) -> Url {
    let others = url
        .query_pairs()
        .filter(|(name, _)| !names.contains(&&**name));
    let mut rest = url.clone();
    rest.query_pairs_mut().clear().extend_pairs(others);
    rest
}
