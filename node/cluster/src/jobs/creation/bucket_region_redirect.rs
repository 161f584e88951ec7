//! Follows a store that says that a bucket is in another region.

use dfnode_node::get::{Auth, Fetch, GetError};
use dfnode_source::aws_endpoints::in_region;
use dfnode_source::{is_web, named_region};

/// `request` for the region that `error` names, if it names one.
pub(crate) fn corrected(request: &Fetch, error: &GetError) -> Option<Fetch> {
    let GetError::SourceFailed { what } = error else {
        return None;
    };
    let named = named_region(what).filter(|_| !is_web(&request.url))?;
    let mut corrected = request.clone();
    corrected.url = in_region(&request.url, named);
    let Some(mut auth) = request.auth().cloned() else {
        return Some(corrected);
    };
    if let Auth::Key { region, .. } = &mut auth {
        *region = Some(named.to_owned());
    }
    Some(corrected.with_auth(auth))
}
