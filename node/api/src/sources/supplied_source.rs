//! Prepares a request that comes with the caller's own file or helper.

use std::path::PathBuf;
use std::sync::Arc;

use dfnode_source::caller_source::{CallerSourceHandle, FILE_SCHEME, Sharing};
use dfnode_source::{Auth, check_scheme};
use tokio::time::Instant;

use super::usage;
use crate::get::{Fetch, GetError, SourcePolicy};

pub(super) fn lacks_descriptor() -> GetError {
    usage("a file:// request must come with the open file".to_owned())
}

/// Prepares a request that comes with the caller's file, or with the socket to its helper.
pub(super) async fn supply(
    mounts: Vec<PathBuf>,
    uid: u32,
    mut request: Fetch,
) -> Result<Fetch, GetError> {
    let descriptor = Arc::clone(request.descriptor().ok_or_else(lacks_descriptor)?);
    // Only the user's id may count as the credential.
    request.headers.clear();
    request.filter.clear();
    let (supply, sharing) = match request.helper().map(PathBuf::from) {
        None if request.url.scheme() == FILE_SCHEME => {
            CallerSourceHandle::file(descriptor, &request.url, mounts).await?
        }
        Some(program) if check_scheme(&request.url).is_err() => {
            // The caller runs the program, and so could send any bytes. Only the same user's downloads get them.
            request.tag = format!("user-{uid}/{}", request.tag);
            CallerSourceHandle::helper(descriptor, &request.url, program).await?
        }
        // Otherwise a caller could plant bytes under the URL of a server.
        None | Some(_) => {
            return Err(usage(format!(
                "{}:// URLs take no descriptor",
                request.url.scheme()
            )));
        }
    };
    let unshared = match sharing {
        Sharing::Shared(version) => {
            request.seen = version.map(|version| (version, Instant::now()));
            None
        }
        Sharing::Unshared(_) if request.source == SourcePolicy::Never => {
            return Err(GetError::NoSource);
        }
        Sharing::Unshared(why) => {
            // Nothing that the node notes about this download may concern the shared task.
            request.tag = format!("unshared/{}", request.tag);
            request.source = SourcePolicy::Only;
            Some(why)
        }
    };
    Ok(request
        .with_auth(Auth::LocalUser(uid))
        .with_supply(supply, unshared))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use dfnode_credentials::LookupContext;
    use dfnode_http::Routes;
    use dfnode_source::{Source, SourceConfig};

    use super::*;
    use crate::sources::{SourceSettings, Sources};

    #[tokio::test]
    async fn no_claim_replaces_a_files_descriptor() {
        let routes = Arc::new(Routes::new(None, None, Vec::new()));
        let source = Source::new(&SourceConfig::default()).unwrap();
        let sources = Sources::new(source, LookupContext::of_process(routes, Vec::new()));
        let settings = SourceSettings {
            keys: BTreeMap::new(),
            shared_mounts: vec!["/nas".into()],
            max_age: Duration::ZERO,
            hub_upstream_is_mirror: false,
            modelscope_upstream_is_mirror: false,
        };
        let mut request = Fetch::new("file:///nas/secret".parse().unwrap());
        request.headers = vec![(":user".to_owned(), "1000".to_owned())];
        let (sender, _download) = crate::get::Download::channel();
        let prepared = sources.prepare(settings, 1001, request, &sender).await;
        assert_eq!(prepared.err(), Some(lacks_descriptor()));
    }
}
