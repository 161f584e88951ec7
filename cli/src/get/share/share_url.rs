//! Divides a `dfnode://` URL into a share and a path inside it.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::anyhow;
use dfnode_cluster::shares::{FindShare, ShareOwner, ShareVersion};
use dfnode_source::share::Target;
use percent_encoding::percent_decode_str;
use tokio::time::timeout;
use url::{Position, Url};

use super::{cached_list, daemon, find};
use crate::args::GetArgs;
use crate::exit::{Exit, ExitError};

/// How long the list of another owner's folder may delay a download.
const LIST_TIMEOUT: Duration = Duration::from_mins(2);

/// One way to read a URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SharePath {
    pub(super) share: Target,
    /// Empty for the whole share.
    pub(super) inside: PathBuf,
}

impl SharePath {
    fn new(share: Target, escaped: &str) -> Self {
        let inside = OsString::from_vec(percent_decode_str(escaped).collect()).into();
        Self { share, inside }
    }

    /// The spelling that has no other reading.
    fn exact(&self) -> String {
        format!("{}//{}", self.share.url(), self.inside.display())
    }
}

/// The ways to read `url`, the longest name first. There is at least one, and only one if `//` ends the name.
pub(super) fn readings(url: &Url) -> Result<Vec<SharePath>, ExitError> {
    let (text, query) = (&url[..Position::AfterPath], &url[Position::AfterPath..]);
    let start = url[..Position::BeforePath].len();
    if let Some((front, rest)) = url.path().split_once("//")
        && let Ok(share) = format!("{}{front}/{query}", &text[..start]).parse::<Target>()
    {
        return Ok(vec![SharePath::new(share, rest)]);
    }
    // A share is read with the `/` that follows it, which marks an address as a folder's.
    let slashes = url.path().trim_end_matches('/').rmatch_indices('/');
    let ends = slashes.map(|(at, _)| start + at + 1);
    let (mut all, mut fault) = (Vec::new(), None);
    for end in std::iter::once(text.len()).chain(ends) {
        let (front, rest) = text.split_at(end);
        match format!("{front}{query}").parse::<Target>() {
            Ok(share) => all.push(SharePath::new(share, rest)),
            Err(why) => fault = fault.or(Some(why)),
        }
    }
    match fault {
        Some(why) if all.is_empty() => Err(ExitError::usage(why)),
        Some(_) | None => Ok(all),
    }
}

/// The longest of `readings` whose name somebody owns, or else the longest of all.
pub(super) async fn choose<'a>(args: &GetArgs, readings: &'a [SharePath]) -> &'a SharePath {
    for reading in readings {
        let Some(versions) = known(args, reading).await else {
            // The download reports what is wrong with it.
            return reading;
        };
        if !versions.is_empty() {
            return reading;
        }
    }
    &readings[0]
}

/// The versions of a name, which has none if it is free. Returns `None` if it is reserved, or the node cannot say.
async fn known(args: &GetArgs, reading: &SharePath) -> Option<Vec<ShareVersion>> {
    // `icon@2x.png` is a file unless the name before the `@` is in use.
    let url = reading.share.url();
    let name = url.as_str().split('@').next()?.parse().ok()?;
    Box::pin(find(args, FindShare::Known(name))).await.ok()
}

/// Fails if the URL that was read as `chosen` is also a path in another owner's folder. Anybody can take a free name, so
/// either of the two may be a stranger's.
pub(super) async fn check_unambiguous(
    args: &GetArgs,
    readings: &[SharePath],
    chosen: &SharePath,
    owner: Option<&ShareOwner>,
) -> Result<(), ExitError> {
    let (Some(owner), Some(at)) = (owner, readings.iter().position(|it| it == chosen)) else {
        return Ok(());
    };
    for reading in &readings[at + 1..] {
        let newest = known(args, reading)
            .await
            .unwrap_or_default()
            .into_iter()
            .next();
        let Some(ShareVersion {
            address,
            owner: Some(other),
            ..
        }) = newest
        else {
            continue;
        };
        if !address.is_folder || other.id == owner.id {
            continue;
        }
        let found = Box::pin(find(args, FindShare::Get(reading.share.clone()))).await;
        if found.is_err_and(|it| it.exit == Exit::Cluster) {
            // An operator has blocked the folder.
            continue;
        }
        let advice = format!(
            "write {} for the share of {}, or {} for the path in the folder of {}",
            chosen.exact(),
            owner.name,
            reading.exact(),
            other.name
        );
        let steer = Box::pin(daemon(args)).await?;
        let listing = Box::pin(cached_list(steer.data_dir.folder(), address));
        let Ok(Some(list)) = timeout(LIST_TIMEOUT, listing).await else {
            return Err(ExitError::new(
                Exit::NoSource,
                anyhow!(
                    "this URL may also be a path in a shared folder whose list cannot be read; {advice}"
                ),
            ));
        };
        if !list
            .inside(&reading.inside)
            .is_err_and(|it| it.kind() == ErrorKind::NotFound)
        {
            return Err(ExitError::usage(format!(
                "this URL has two meanings; {advice}"
            )));
        }
    }
    Ok(())
}
