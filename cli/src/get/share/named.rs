//! Divides a `dfnode://` URL into a share and a path inside it.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

use dfnode_cluster::shares::{FindShare, ShareVersion};
use dfnode_source::share::Target;
use percent_encoding::percent_decode_str;
use url::{Position, Url};

use super::find;
use crate::args::GetArgs;
use crate::exit::Failure;
use crate::print;

/// One way to read a URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Named {
    pub(super) share: Target,
    /// Empty for the whole share.
    pub(super) inside: PathBuf,
}

/// The ways to read `url`, the longest name first. There is at least one.
pub(super) fn readings(url: &Url) -> Result<Vec<Named>, Failure> {
    let (text, query) = (&url[..Position::AfterPath], &url[Position::AfterPath..]);
    let start = url[..Position::BeforePath].len();
    // A share is read with the `/` that follows it, which marks an address as a folder's.
    let slashes = url.path().trim_end_matches('/').rmatch_indices('/');
    let ends = slashes.map(|(at, _)| start + at + 1);
    let (mut all, mut fault) = (Vec::new(), None);
    for end in std::iter::once(text.len()).chain(ends) {
        let (front, rest) = text.split_at(end);
        match format!("{front}{query}").parse::<Target>() {
            Ok(share) => {
                let inside = OsString::from_vec(percent_decode_str(rest).collect()).into();
                all.push(Named { share, inside });
            }
            Err(why) => fault = fault.or(Some(why)),
        }
    }
    match fault {
        Some(why) if all.is_empty() => Err(Failure::usage(why)),
        Some(_) | None => Ok(all),
    }
}

/// The longest of `readings` whose name somebody owns, or else the longest of all.
pub(super) async fn choose<'a>(args: &GetArgs, readings: &'a [Named]) -> &'a Named {
    for (at, reading) in readings.iter().enumerate() {
        let Some(versions) = known(args, reading).await else {
            // The download reports what is wrong with it.
            return reading;
        };
        if let Some(newest) = versions.first() {
            warn_of_others(args, reading, newest, &readings[at + 1..]).await;
            return reading;
        }
    }
    &readings[0]
}

/// The versions of a name, which has none if it is free. Returns `None` if it is reserved, or the node cannot say.
async fn known(args: &GetArgs, reading: &Named) -> Option<Vec<ShareVersion>> {
    // `icon@2x.png` is a file unless the name before the `@` is in use.
    let url = reading.share.url();
    let name = url.as_str().split('@').next()?.parse().ok()?;
    Box::pin(find(args, FindShare::Known(name))).await.ok()
}

/// Anybody can use a name that looks like a file in another user's folder, so the user is told whose share arrives.
async fn warn_of_others(args: &GetArgs, chosen: &Named, version: &ShareVersion, shorter: &[Named]) {
    for reading in shorter {
        let versions = known(args, reading).await.unwrap_or_default();
        if let Some(folder) = versions.first().filter(|it| it.address.is_folder)
            && let (Some(one), Some(other)) = (&version.owner, &folder.owner)
            && one.id != other.id
        {
            print::warnings([format!(
                "{} is a share of {}, and not a part of the folder {} of {}",
                chosen.share.url(),
                one.name,
                reading.share.url(),
                other.name
            )]);
        }
    }
}
