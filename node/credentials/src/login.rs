//! The endpoint and the current credential for the URLs of one scheme.

use std::time::Duration;

use dfnode_source::hubs::Place as HubPlace;
use dfnode_source::{Auth, normalize};
use parking_lot::Mutex;
use reqsign_core::time::Timestamp;
use tokio::time::Instant;
use url::Url;

use crate::environment::Environment;
use crate::providers::{self, Place};

/// A credential is renewed when half of its time has passed, and at the latest this long before it expires.
const MAX_MARGIN: Duration = Duration::from_mins(10);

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
    environment: Environment,
    place: Mutex<Place>,
    /// Locked during a lookup, so that many downloads wait for one.
    current: tokio::sync::Mutex<Option<Current>>,
}

#[derive(Debug)]
struct Current {
    auth: Option<Auth>,
    /// Why there is none, if something went wrong.
    trouble: Option<String>,
    found_at: Instant,
    /// `None` if no expiry is known.
    renew_at: Option<Instant>,
}

impl Login {
    /// Returns `None` for a scheme that has no credentials of its own.
    ///
    /// # Errors
    /// With a message for the user, if the vendor's configuration is malformed.
    pub async fn new(
        scheme: &str,
        options: Options,
        environment: Environment,
    ) -> Result<Option<Self>, String> {
        if providers::usual_sources(scheme).is_none() {
            return Ok(None);
        }
        let usual = providers::place(scheme, &environment).await?;
        let place = Place {
            endpoint: options.endpoint.clone().or(usual.endpoint),
            region: options.region.clone().or(usual.region),
        };
        Ok(Some(Self {
            scheme: scheme.to_owned(),
            options,
            environment,
            place: Mutex::new(place),
            current: tokio::sync::Mutex::default(),
        }))
    }

    fn place(&self) -> Place {
        self.place.lock().clone()
    }

    /// Adds the endpoint or region, and the revision, to `url`, unless it has its own.
    pub fn locate(&self, url: &Url) -> Url {
        let is_hub = HubPlace::of(url).is_some();
        let Place { endpoint, region } = self.place();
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
        located
    }

    /// Whether the credential is meant for the server of `url`. A URL from a stranger may name any endpoint.
    pub fn is_for(&self, url: &Url) -> bool {
        let is_other = |(name, _): &(_, _)| name != "endpoint";
        let mut plain = url.clone();
        plain
            .query_pairs_mut()
            .clear()
            .extend_pairs(url.query_pairs().filter(is_other));
        let [own, named] = [&plain, url].map(|url| normalize(&self.locate(url)));
        own == named
    }

    /// Corrects the region to the one that the store has named. Returns whether that changes anything.
    pub fn set_region(&self, region: &str) -> bool {
        let mut place = self.place.lock();
        place.region.replace(region.to_owned()).as_deref() != Some(region)
    }

    /// Returns the credential, if there is one. It is looked up anew if it expires soon, or is older than `max_age`
    /// and has no known expiry.
    ///
    /// # Errors
    /// With a message for the user, if a configured credential cannot be had.
    pub async fn auth(&self, max_age: Duration) -> Result<Option<Auth>, String> {
        let is_due = |it: &Current| {
            it.renew_at.map_or_else(
                || it.found_at.elapsed() >= max_age,
                |at| at <= Instant::now(),
            )
        };
        self.look_up_if(is_due).await
    }

    /// Looks the credential up anew, unless that has happened after `refused`.
    ///
    /// # Errors
    /// As [`Self::auth`].
    pub async fn renew(&self, refused: Instant) -> Result<Option<Auth>, String> {
        self.look_up_if(|it| it.found_at < refused).await
    }

    async fn look_up_if(&self, is_due: impl Fn(&Current) -> bool) -> Result<Option<Auth>, String> {
        let mut current = self.current.lock().await;
        if current.as_ref().is_none_or(is_due) {
            *current = Some(Box::pin(self.look_up()).await?);
        }
        let mut auth = current.as_ref().and_then(|current| current.auth.clone());
        if let Some(Auth::Key { region, .. }) = &mut auth {
            *region = self.place().region;
        }
        Ok(auth)
    }

    async fn look_up(&self) -> Result<Current, String> {
        let found = match &self.options.auth {
            Some(auth) => Some((auth.clone(), None)),
            None if self.options.anonymous => None,
            None => providers::credential(&self.scheme, &self.options, &self.environment)
                .await
                .map_err(|error| {
                    format!(
                        "cannot get the credential for {}:// URLs: {error}",
                        self.scheme
                    )
                })?,
        };
        let (auth, expiry) = found.unzip();
        let now = Instant::now();
        let renew_at = expiry.flatten().and_then(|expiry| {
            let left = expiry
                .as_second()
                .saturating_sub(Timestamp::now().as_second());
            let left = Duration::from_secs(left.try_into().unwrap_or(0));
            now.checked_add(left.saturating_sub(MAX_MARGIN).max(left / 2))
        });
        Ok(Current {
            trouble: self.environment.take_trouble().filter(|_| auth.is_none()),
            auth,
            found_at: now,
            renew_at,
        })
    }

    /// Says what to do about a refusal of a request with `auth`.
    pub async fn advice(&self, url: &Url, auth: Option<&Auth>) -> String {
        let usual = providers::usual_sources(&self.scheme).unwrap_or_default();
        let trouble = self
            .current
            .lock()
            .await
            .as_ref()
            .and_then(|it| it.trouble.clone());
        let profile = self.environment.get(&["AWS_PROFILE"]);
        let trouble = trouble.or_else(|| {
            let profile = profile.filter(|_| self.scheme == "s3")?;
            Some(format!(
                "the profile `{profile}` has none, or does not exist"
            ))
        });
        match (auth, trouble) {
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
            (None, Some(trouble)) => format!("found no credential, because {trouble}"),
            (None, None) => format!(
                "found no credential of yours, and the node has none that works; set {usual}"
            ),
        }
    }
}
