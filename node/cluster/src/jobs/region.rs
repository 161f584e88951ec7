//! Follows a store that says that a bucket is in another region.

use dfnode_node::get::{Auth, Fetch, GetError};
use dfnode_source::{is_web, named_region};

/// `request` for the region that `error` names, if it names one. An endpoint that the user has chosen stays.
pub(super) fn corrected(request: &Fetch, error: &GetError) -> Option<Fetch> {
    let GetError::SourceFailed { what } = error else {
        return None;
    };
    let named = named_region(what).filter(|_| !is_web(&request.url))?;
    let mut corrected = request.clone();
    let others = request
        .url
        .query_pairs()
        .filter(|(name, _)| name != "region");
    corrected
        .url
        .query_pairs_mut()
        .clear()
        .extend_pairs(others)
        .append_pair("region", named);
    let Some(mut auth) = request.auth().cloned() else {
        return Some(corrected);
    };
    if let Auth::Key { region, .. } = &mut auth {
        *region = Some(named.to_owned());
    }
    Some(corrected.with_auth(auth))
}
