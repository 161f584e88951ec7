//! `dfnode get`: downloads through a running or embedded node. `file` does that for one file, `batch` for folders
//! and lists, and `share` for what users have shared.

pub(crate) mod batch;
mod dry_run;
pub(crate) mod embedded;
mod failed_packs;
mod file;
mod hub_tree;
mod idle;
mod item;
mod keep;
mod listed;
mod listing;
mod meeting;
mod name;
mod netrc;
mod node;
mod offer;
pub(crate) mod opener;
mod output;
mod packs;
mod piped_pack;
mod plan;
pub(crate) mod prepare;
mod progress;
mod report;
mod reporter;
mod request;
mod retry;
mod right;
mod rounds;
mod session;
pub(crate) mod share;
mod shared;
mod slice;
mod sums;
mod sums_place;
mod unlisted;

use std::path::PathBuf;

use dfnode_content::destination::Destination;

use crate::args::GetArgs;
use crate::exit::{Exit, Failure};

pub(crate) use shared::options;

/// Downloads what `args` name.
pub(crate) async fn command(args: GetArgs) -> Result<Exit, Failure> {
    // A batch checks its URLs when it has read them all.
    if share::is_asked(&args) || !batch::is_batch(&args) {
        crate::print::warnings(request::revision_warning(&args.store, &args.urls));
    }
    if share::is_asked(&args) {
        return Box::pin(share::command(&args)).await;
    }
    if batch::is_batch(&args) {
        return Box::pin(batch::command(&args, batch::Manner::default())).await;
    }
    if args.output.is_none() {
        name::tell_if_cut(&args.urls[0]);
    }
    let destination = Destination::new(output_path(&args), args.output.is_none().into());
    file::one_file(&args, &args.urls[0], &destination, None).await
}

/// The output of one file that `args` name or imply.
pub(crate) fn output_path(args: &GetArgs) -> PathBuf {
    args.output
        .clone()
        .unwrap_or_else(|| name::of(&args.urls[0]))
}

#[cfg(test)]
mod tests;
