//! Tells the hub's cache which files a commit has, so that a part of a snapshot does not look complete.

use dfnode_content::hub_cache::Snapshot;
use dfnode_node::get::Fetch;
use dfnode_node::ops::Entry;
use dfnode_source::Pause;

use super::listing;
use crate::exit::ExitError;
use crate::get::context::CommandContext;
use crate::print;

/// The limit on the pages that are read only for this list. One file of a huge data set must not use up the hub's quota.
const MAX_PAGES: usize = 3;

/// Writes the list. Unless `all` files are known, it asks for the commit's `top` folder. A complete cache need not be
/// writable, so a failure matters only if the download `is_part` of the commit. It is an error if that part also
/// `adds_files` to the snapshot.
pub(in crate::get) async fn write(
    shared: &CommandContext,
    snapshot: &Snapshot,
    top: &Fetch,
    mut all: Option<Vec<Entry>>,
    is_part: bool,
    adds_files: bool,
) -> Result<(), ExitError> {
    if all.is_none() {
        all = list(shared, top).await;
    }
    let why = match all.filter(|all| all.iter().all(|it| it.length.is_some())) {
        Some(all) => match snapshot.write_tree(&all) {
            Err(error) if is_part && adds_files => {
                let error = anyhow::Error::new(error).context("cannot write to the hub's cache");
                return Err(error.into());
            }
            Err(error) if is_part => format!("the list of all files cannot be saved: {error}"),
            Ok(()) | Err(_) => return Ok(()),
        },
        None => "the whole repository could not be listed".to_owned(),
    };
    if !shared.is_quiet {
        print::warnings([format!(
            "{why}, so offline programs may take this part for all of it"
        )]);
    }
    Ok(())
}

async fn list(shared: &CommandContext, top: &Fetch) -> Option<Vec<Entry>> {
    let (mut all, mut cursor) = (Vec::new(), None);
    for _ in 0..MAX_PAGES {
        // The download does not depend on this list, so do not wait if the hub asks for a pause.
        let listing = listing::page_after(shared, top.clone(), cursor, Pause::MAX_IN_A_ROW);
        let page = Box::pin(listing).await.ok()?;
        all.extend(page.entries);
        cursor = page.next;
        if cursor.is_none() {
            return Some(all);
        }
    }
    None
}
