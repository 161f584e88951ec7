//! `get --dry-run`: asks about the files of which no listing tells enough, and prints files with their sizes.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _};
use std::path::PathBuf;
use std::time::Duration;

use dfnode_content::moved;
use dfnode_node::get::SourcePolicy;
use indicatif::BinaryBytes;
use tokio::time::{Instant, timeout_at};

use super::listing;
use super::plan::{Item, Plan};
use crate::exit::{Exit, ExitError};
use crate::get::context::CommandContext;
use crate::print;

/// How long all questions may take. The remaining files are printed without a size.
const QUESTIONS_TIMEOUT: Duration = Duration::from_secs(10);

/// Asks about each file that the user has named, and about the largest of each model, because a hub lists even a gated
/// model to anybody. What a download would not get becomes missing.
pub(in crate::get) async fn inspect(
    shared: &CommandContext,
    plan: &mut Plan,
) -> Result<(), ExitError> {
    let deadline = Instant::now() + QUESTIONS_TIMEOUT;
    let mut largest = BTreeMap::<usize, (&PathBuf, &mut Item)>::new();
    for (path, item) in &mut plan.items {
        let known = largest.get(&item.base);
        if (item.is_pinned || item.listed == 0)
            && known.is_none_or(|it| it.1.entry.length < item.entry.length)
        {
            largest.insert(item.base, (path, item));
        }
    }
    let mut refused = Vec::new();
    for (base, (path, item)) in largest {
        let request = moved(&plan.bases[base].0, item.entry.url.clone());
        if request.source == SourcePolicy::Never || plan.unconfirmed.contains(&base) {
            continue;
        }
        match timeout_at(deadline, Box::pin(listing::inspect(shared, request))).await {
            Ok(Ok(found)) => item.entry.length = item.entry.length.or_else(|| found?.length),
            Ok(Err(failure)) if plan.bases.len() == 1 => return Err(failure),
            Ok(Err(failure)) => refused.push((base, path.clone(), failure)),
            Err(_) => break,
        }
    }
    for (_, path, _) in &refused {
        plan.items.remove(path);
    }
    plan.missing.extend(refused);
    Ok(())
}

/// Prints paths with their lengths, and then the sum. A program that reads stdout gets only the paths.
pub(in crate::get) fn print_files(
    files: &[(PathBuf, Option<u64>)],
    is_quiet: bool,
) -> Result<Exit, ExitError> {
    let has_sizes = io::stdout().is_terminal();
    for (path, length) in files {
        if has_sizes {
            let size = length.map_or_else(|| "?".to_owned(), |it| BinaryBytes(it).to_string());
            print::line(format!("{size:>11}  {}", path.display()))?;
        } else {
            print::line(path.display())?;
        }
    }
    if !is_quiet && !files.is_empty() {
        let lengths = files.iter().filter_map(|it| it.1);
        let sum = BinaryBytes(lengths.fold(0, u64::saturating_add));
        let (count, unknown) = (
            files.len(),
            files.iter().filter(|it| it.1.is_none()).count(),
        );
        let noun = if count == 1 { "file" } else { "files" };
        print::note(match unknown {
            0 => format!("{count} {noun}, {sum}"),
            _ if unknown == count => format!("{count} {noun} of unknown size"),
            _ => format!("{count} {noun}, at least {sum}"),
        });
    }
    Ok(Exit::Ok)
}
