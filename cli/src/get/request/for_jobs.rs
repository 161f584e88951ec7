//! Prepares the requests of a preheat or pin as `get` would, so that they name the same tasks.

use dfnode_cluster::jobs::TryLogin;
use dfnode_node::get::Fetch;
use dfnode_source::hubs::HubPath;
use url::Url;

use super::preparer::{ReadyRequest, RequestPreparer};
use crate::args::{EmbeddedArgs, GetOptions, StartJobArgs};
use crate::client::DaemonClient;
use crate::exit::ExitError;
use crate::get::context::{CommandContext, over_file};

/// Returns the request for each URL, with this user's credential.
pub(crate) async fn for_job(
    job: &StartJobArgs,
    urls: Vec<Url>,
) -> Result<Vec<ReadyRequest>, ExitError> {
    super::check_one_store(&job.store, &urls)?;
    let given = GetOptions {
        instance_metadata: job.instance_metadata.then_some(true),
        ..GetOptions::default()
    };
    let options = over_file(&given, None)?;
    let shared = CommandContext::new(&job.store, &EmbeddedArgs::default(), &options)?;
    let template = super::with_options(&job.header, &options)?;
    let mut requests = Vec::new();
    for url in &urls {
        let request = super::for_url(&template, &job.netrc, url)?;
        requests.push(shared.preparer.open(request).await?);
    }
    Ok(requests)
}

/// `url` with the endpoint that this user's variables name, if that changes it.
pub(crate) async fn locate(url: &Url) -> Option<Url> {
    let located = RequestPreparer::default().locate(url).await;
    located.ok().filter(|located| located != url)
}

/// Has the node try this user's login for the model with this `name`, or without one for all models at Hugging Face.
/// Returns `None` if there is nothing to try, or the node is too old.
pub(crate) async fn try_login(steer: &DaemonClient, name: Option<&str>) -> Option<()> {
    let url: Url = name.unwrap_or("hf://any/model").parse().ok()?;
    HubPath::of(&url)?.ok()?;
    steer.check_trust().ok()?;
    let opened = RequestPreparer::default()
        .open(Fetch::new(url))
        .await
        .ok()?;
    opened.request.auth()?;
    let request = opened.request.clone();
    steer
        .call(TryLogin {
            request,
            is_for_all: name.is_none(),
        })
        .await
        .ok()
}
