//! Finds the user's credential for each name of a job, and says what to do if a source refuses it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::anyhow;
use dfnode_base::host_local_addresses::is_name_of_host;
use dfnode_cluster::Error;
use dfnode_cluster::jobs::NameWithCredential;
use dfnode_content::Target;
use dfnode_content::image::{ImageName, LoginSearchResult, RegistryLogin};
use dfnode_node::get::GetError;
use url::Url;

use crate::args::StartJobArgs;
use crate::client::DaemonClient;
use crate::exit::{Exit, ExitError};
use crate::get::request::preparer::{ReadyRequest, quoted};
use crate::{get, print, value_parsers};

/// The credentials, by the names as they were typed.
pub(super) struct Logins {
    images: BTreeMap<String, (ImageName, LoginSearchResult)>,
    urls: BTreeMap<String, ReadyRequest>,
}

impl Logins {
    pub(super) async fn find(args: &StartJobArgs) -> Result<Self, ExitError> {
        let (mut images, mut names, mut urls) = (BTreeMap::new(), Vec::new(), Vec::new());
        for name in &args.names {
            let target: Target = name.parse().map_err(|error| no_target(name, error))?;
            if let Target::Image(image) = target {
                let login = LoginSearchResult::find(&image).await;
                images.insert(name.clone(), (image, login));
            } else {
                // The name of a shared image is no URL.
                let url = target.url().filter(|_| name.parse::<ImageName>().is_ok());
                let url = url.map_or(name.as_str(), Url::as_str);
                urls.push(url_of(url, args.recursive || target.is_folder())?);
                names.push(name.clone());
            }
        }
        let opened = get::request::for_jobs::for_job(args, urls).await?;
        let urls = names.into_iter().zip(opened).collect();
        Ok(Self { images, urls })
    }

    pub(super) fn prepared(&self) -> BTreeMap<String, NameWithCredential> {
        let images = self.images.iter();
        let images = images
            .map(|(name, (_, it))| (name.clone(), NameWithCredential::Image(it.login.clone())));
        let urls = self.urls.iter();
        let urls = urls.map(|(name, it)| {
            (
                name.clone(),
                NameWithCredential::Url(it.request.clone().into()),
            )
        });
        images.chain(urls).collect()
    }

    /// Names the files and helpers that could not be used, although the job has not needed them.
    pub(super) fn warn(&self) {
        let faults = self.images.values().flat_map(|(_, it)| &it.faults);
        print::warnings(faults.collect::<BTreeSet<_>>());
    }

    /// Corrects the requests after a failure. Returns whether any has changed.
    pub(super) fn adapt_to(&mut self, failure: &ExitError) -> Result<bool, ExitError> {
        let mut has_changed = false;
        for opened in self.urls.values_mut() {
            has_changed |= opened.adapt_to(failure)?;
            opened.direct();
        }
        Ok(has_changed)
    }

    /// Asks the node for the reason of the store or hub whose file is named in the message of a failure.
    async fn reason(&self, steer: &DaemonClient, failure: &str) -> Option<String> {
        let name = failure.split(' ').find(|it| it.contains("://"))?;
        let name: Url = name.strip_suffix(':')?.parse().ok()?;
        for opened in self.urls.values() {
            let url = &opened.request.url;
            if let Some(mut question) = opened
                .question(failure)
                .filter(|_| url.scheme() == name.scheme())
            {
                question.request.url = name.clone();
                question.request.url.set_query(url.query());
                if let Some(reason) = steer.detail(&question).await.flatten() {
                    return Some(reason);
                }
            }
        }
        None
    }

    /// Adds the source's reason and advice to a failure.
    pub(super) async fn explain(&self, steer: &DaemonClient, mut failure: ExitError) -> ExitError {
        let reason = Box::pin(self.reason(steer, &failure.error.to_string())).await;
        let with_reason = |failure: ExitError| match &reason {
            Some(reason) => ExitError::new(
                failure.exit,
                anyhow!("{:#}{}", failure.error, quoted(reason)),
            ),
            None => failure,
        };
        let Some(Error::Source(name, error)) = failure.error.downcast_ref().cloned() else {
            return with_reason(failure);
        };
        if let Some((_, login)) = self.images.values().find(|it| it.0.to_string() == name) {
            let is_broken = login.login == RegistryLogin::Anonymous && !login.faults.is_empty();
            if failure.exit == Exit::SourceRefused && is_broken {
                failure.exit = Exit::Usage;
            }
            return with_advice(failure, login);
        }
        let printed = |it: &ReadyRequest| Target::of_url(&it.request.url, false).to_string();
        let Some(opened) = self
            .urls
            .values()
            .rfind(|it| name.starts_with(&printed(it)))
        else {
            return with_reason(failure);
        };
        let hub = Box::pin(async { steer.detail(&opened.hub_question()?).await }).await;
        let explained = opened.explain(error.into(), reason, hub).await.error;
        ExitError::new(failure.exit, explained.context(name))
    }
}

/// Adds to a registry's refusal which login was used, or why none. Some registries call a private image missing.
pub(super) fn with_advice(failure: ExitError, stored: &LoginSearchResult) -> ExitError {
    let (is_relevant, for_files) = match failure.error.downcast_ref() {
        Some(Error::Source(_, GetError::SourceRefused { .. })) => (true, ""),
        Some(Error::Source(_, GetError::NotFound)) => (
            stored.login == RegistryLogin::Anonymous,
            "; if you meant a file, start its URL with https://",
        ),
        _ => (false, ""),
    };
    if !is_relevant || stored.advice.is_empty() {
        return failure;
    }
    let is_in_pod = std::env::var_os("KUBERNETES_SERVICE_HOST").is_some();
    let for_pods = if is_in_pod && stored.login == RegistryLogin::Anonymous {
        "; with the Helm chart, set cluster.pullSecret instead, which gives the login to commands in the pod of its `apply` Deployment"
    } else {
        ""
    };
    ExitError::new(
        failure.exit,
        anyhow!(
            "{:#}{for_files}; {}{for_pods}",
            failure.error,
            stored.advice
        ),
    )
}

fn no_target(name: &str, error: String) -> ExitError {
    ExitError::usage(if Path::new(name).exists() {
        format!("that is a path on this host; `dfnode share {name}` offers it to the others")
    } else {
        error
    })
}

fn url_of(name: &str, is_folder: bool) -> Result<Url, ExitError> {
    let url =
        value_parsers::source_url(name).map_err(|error| ExitError::usage(error.to_string()))?;
    let is_loopback =
        |host: &str| is_name_of_host(host) || host.starts_with("127.") || host == "[::1]";
    if url.host_str().is_some_and(is_loopback) {
        print::warnings([
            "on other hosts that URL means another server, so their downloads will not use this copy",
        ]);
    }
    if !is_folder && url.path().ends_with('/') {
        print::warnings([
            "a web server's URL that ends in `/` is one page; for the files below it, add -r, or `recursive: true` in a file for apply",
        ]);
    }
    Ok(url)
}
