//! `dfnode get` of a share: finds the version that a name means, and downloads it.

mod folder;
mod owner;
mod share_url;
mod watch;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::anyhow;
use dfnode_cluster::shares::{FindShare, ShareVersion};
use dfnode_content::Target;
use dfnode_content::safe_output_path::Destination;
use dfnode_content::share::List;
use dfnode_node::get::Fetch;
use dfnode_source::share::{DigestAddress, Target as ShareTarget};
use tokio::time::{Instant, sleep};
use url::Url;

use self::share_url::SharePath;
use super::context::CommandContext;
use super::file::one_file;
use super::output::{default_name, is_stdout, names_a_folder};
use crate::args::{DataDirArgs, EmbeddedArgs, GetArgs, GetOptions, RemoteStoreArgs};
use crate::client::DaemonClient;
use crate::exit::{Exit, ExitError};
use crate::print;

/// How long the lookup of a name is repeated, because the daemon may be restarting.
const RESTART_TIME: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Whether `args` ask for one share, or for what only a share can do.
pub(super) fn is_asked(args: &GetArgs) -> bool {
    args.share.watch || only_share(args).is_some()
}

fn only_share(args: &GetArgs) -> Option<&Url> {
    let [url] = &args.urls[..] else { return None };
    let is_share = matches!(Target::of_url(url, false), Target::Share(_));
    (is_share && args.folder.input.is_none()).then_some(url)
}

pub(super) async fn command(args: &GetArgs) -> Result<Exit, ExitError> {
    let needs_name = || {
        ExitError::usage(
            "--watch follows one name, such as dfnode://team/model, into a file or folder",
        )
    };
    let url = only_share(args).ok_or_else(needs_name)?;
    let output = args
        .output
        .clone()
        .unwrap_or_else(|| default_name::of_folder(url));
    let readings = share_url::readings(url)?;
    if args.share.watch {
        let is_name = matches!(readings[0].share, ShareTarget::Name(_));
        if !is_name || is_stdout(&output) || args.folder.dry_run {
            return Err(needs_name());
        }
        return Box::pin(watch::run(args, url, &readings, &output)).await;
    }
    let chosen = share_url::choose(args, &readings).await;
    let outcome = Box::pin(once(args, &readings, chosen, output.clone())).await;
    if outcome.as_ref().is_err_and(|it| it.exit == Exit::NotFound) {
        // A name that was shared just now may not have reached this host. Looking it up waits for that.
        if *chosen != readings[0] {
            let _ = find(args, FindShare::Get(readings[0].share.clone())).await;
        }
        let later = share_url::choose(args, &readings).await;
        if later != chosen {
            return Box::pin(once(args, &readings, later, output)).await;
        }
    }
    outcome
}

/// Downloads the version that `named`, which is one of `readings`, means at present.
async fn once(
    args: &GetArgs,
    readings: &[SharePath],
    named: &SharePath,
    output: PathBuf,
) -> Result<Exit, ExitError> {
    let inside = &named.inside;
    match named.share.clone() {
        name @ (ShareTarget::Name(_) | ShareTarget::Labelled(..)) => {
            let versions = Box::pin(look_up(args, &name)).await?;
            let newest = versions
                .first()
                .ok_or_else(|| anyhow!("the name has no version"))?;
            let owner = newest.owner.as_ref();
            Box::pin(share_url::check_unambiguous(args, readings, named, owner)).await?;
            Box::pin(download(args, newest.address, inside, &versions, output)).await
        }
        ShareTarget::Address(mut address) => {
            let mut versions = Vec::new();
            if address.key.is_none() {
                // An address works without a daemon too.
                let found = find(args, FindShare::Get(ShareTarget::Address(address))).await;
                versions = match found {
                    Err(blocked) if blocked.exit == Exit::Cluster => return Err(blocked),
                    Err(expired) if expired.exit == Exit::NotFound => return Err(expired),
                    found => found.unwrap_or_default(),
                };
                // People leave out the last `/`.
                address = versions.first().map_or(address, |it| it.address);
            }
            Box::pin(download(args, address, inside, &versions, output)).await
        }
    }
}

/// The hosts remove a share whose name is blocked, so a running download of its address `url` only finds no holder.
/// Returns the block in place of that failure.
pub(super) async fn or_block(
    args: &GetArgs,
    url: &Url,
    outcome: Result<Exit, ExitError>,
) -> Result<Exit, ExitError> {
    if outcome.as_ref().is_err_and(|it| it.exit == Exit::NoSource)
        && let Some(address) = DigestAddress::of(url).filter(|it| it.key.is_none())
        && let Err(blocked) =
            Box::pin(find(args, FindShare::Get(ShareTarget::Address(address)))).await
        && blocked.exit == Exit::Cluster
    {
        return Err(blocked);
    }
    outcome
}

async fn look_up(args: &GetArgs, name: &ShareTarget) -> Result<Vec<ShareVersion>, ExitError> {
    let began = Instant::now();
    loop {
        match find(args, FindShare::Get(name.clone())).await {
            Err(failure) if failure.exit == Exit::Other && began.elapsed() < RESTART_TIME => {}
            found => return found,
        }
        sleep(RETRY_INTERVAL).await;
    }
}

async fn find(args: &GetArgs, request: FindShare) -> Result<Vec<ShareVersion>, ExitError> {
    daemon(args).await?.call(request).await
}

async fn daemon(args: &GetArgs) -> Result<DaemonClient, ExitError> {
    let data = DataDirArgs {
        data: args.node.data.clone(),
    };
    let steer = DaemonClient::of_anybody(&data, args.node.config.as_deref()).await;
    let no_daemon = |ExitError { exit, error }| {
        ExitError::new(
            exit,
            error.context(
                "looking up a share by name needs a node that was started with `dfnode run`",
            ),
        )
    };
    steer.map_err(no_daemon)
}

/// Downloads what lies `inside` of `address`, as the successor of the newest other one of `versions` that this host has.
async fn download(
    args: &GetArgs,
    address: DigestAddress,
    inside: &Path,
    versions: &[ShareVersion],
    output: PathBuf,
) -> Result<Exit, ExitError> {
    let is_base = |it: &&ShareVersion| {
        it.is_here && it.address != address && it.address.is_folder == address.is_folder
    };
    let previous = versions.iter().find(is_base).map(|it| it.address);
    let destination = Destination::new(output, args.output.is_none().into());
    let folder = &args.folder;
    if folder.hub_cache {
        return Err(ExitError::usage("--hub-cache needs an hf:// URL"));
    }
    if address.is_folder {
        return Box::pin(folder::download(
            args,
            &destination,
            address,
            inside,
            previous,
        ))
        .await;
    }
    if !inside.as_os_str().is_empty() {
        let what = anyhow!("the share is one file, so it has no {}", inside.display());
        return Err(ExitError::new(Exit::NotFound, what));
    }
    // A watcher's output may be an earlier version that was a folder.
    let destination = match only_share(args) {
        Some(url) if !args.share.watch && is_output_a_folder(args) => {
            Destination::new(destination.path.join(default_name::of_folder(url)), 1)
        }
        Some(_) | None => destination,
    };
    let path = &destination.path;
    if folder.dry_run {
        return print::line(path.display());
    }
    if folder.recursive || !folder.include.is_empty() || !folder.exclude.is_empty() || path.is_dir()
    {
        return Err(ExitError::usage(
            "this share is one file; give -o the name of a file, not of a folder, and no flag for folders",
        ));
    }
    Box::pin(one_file(args, &address.url(), &destination, previous)).await
}

/// Whether `-o` names a folder, into which a single file goes.
fn is_output_a_folder(args: &GetArgs) -> bool {
    let output = args.output.as_deref();
    output.is_some_and(|it| !is_stdout(it) && (names_a_folder(it) || it.is_dir()))
}

/// The list of a folder that the node in `data` has, if it can be read.
pub(crate) async fn cached_list(data: &Path, address: DigestAddress) -> Option<List> {
    let node = EmbeddedArgs {
        data: Some(data.to_owned()),
        ..EmbeddedArgs::default()
    };
    let shared =
        CommandContext::new(&RemoteStoreArgs::default(), &node, &GetOptions::default()).ok()?;
    let reading = folder::read_list(&shared, Fetch::new(address.url()), address);
    Box::pin(reading).await.ok()
}
