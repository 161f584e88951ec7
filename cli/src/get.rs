//! `dfnode get`: downloads through a running or embedded node. `file` does that for one file, `batch` for folders
//! and lists, and `share` for what users have shared.

mod checksums;
mod context;
mod file;
pub(crate) mod folder;
pub(crate) mod node;
mod output;
mod packs;
mod progress;
mod report;
pub(crate) mod request;
mod retry;
mod session;
pub(crate) mod share;

use std::path::PathBuf;

use dfnode_content::safe_output_path::Destination;

use crate::args::GetArgs;
use crate::exit::{Exit, ExitError};

pub(crate) use context::options;

/// Downloads what `args` name.
pub(crate) async fn command(args: GetArgs) -> Result<Exit, ExitError> {
    // A batch checks its URLs when it has read them all.
    if share::is_asked(&args) || !folder::parallel_downloads::is_batch(&args) {
        crate::print::warnings(request::revision_warning(&args.store, &args.urls));
    }
    if share::is_asked(&args) {
        return Box::pin(share::command(&args)).await;
    }
    if folder::parallel_downloads::is_batch(&args) {
        return Box::pin(folder::parallel_downloads::command(
            &args,
            folder::parallel_downloads::DfgetOptions::default(),
        ))
        .await;
    }
    if args.output.is_none() {
        output::default_name::tell_if_cut(&args.urls[0]);
    }
    let destination = Destination::new(output_path(&args), args.output.is_none().into());
    file::one_file(&args, &args.urls[0], &destination, None).await
}

/// The output of one file that `args` name or imply.
pub(crate) fn output_path(args: &GetArgs) -> PathBuf {
    args.output
        .clone()
        .unwrap_or_else(|| output::default_name::of(&args.urls[0]))
}

#[cfg(test)]
mod tests;
