//! Prepares the requests of a preheat or pin as `get` would, so that they name the same tasks.

use dfnode_node::get::Fetch;
use url::Url;

use super::{Shared, batch, options, request};
use crate::args::{GetArgs, JobArgs};
use crate::exit::Failure;

/// Returns the request for each URL, with this user's credential.
pub(crate) async fn for_job(job: &JobArgs, urls: Vec<Url>) -> Result<Vec<Fetch>, Failure> {
    let args = GetArgs {
        netrc: job.netrc.clone(),
        header: job.header.clone(),
        store: job.store.clone(),
        ..GetArgs::default()
    };
    batch::check_one_store(&args, &urls)?;
    let options = options(&args)?;
    let (shared, template) = (
        Shared::new(&args, &options)?,
        request::template(&args, &options)?,
    );
    let mut requests = Vec::new();
    for url in &urls {
        requests.push(
            shared
                .opener
                .open(request::for_url(&template, &args, url)?)
                .await?
                .request,
        );
    }
    Ok(requests)
}
