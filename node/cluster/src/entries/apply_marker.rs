//! Marks the entries that `dfnode apply` has made, at the start of their `via`.
//!
//! Every release replaces `via` when a person writes the same key, so that entry is then theirs.

use dfnode_record::UnsignedEntry;

const START: &str = "apply ";
const END: &str = " by ";

/// The `via` of an entry that belongs to `owner`, if to any.
pub(crate) fn mark(owner: Option<&str>, via: &str) -> String {
    owner.map_or_else(|| via.to_owned(), |it| format!("{START}{it}{END}{via}"))
}

/// The owner of an entry. One that was made by hand has none.
pub(crate) fn of(entry: &UnsignedEntry) -> Option<&str> {
    Some(entry.via.strip_prefix(START)?.split_once(END)?.0)
}

/// An entry's `via` without its owner.
pub(crate) fn plain_via(entry: &UnsignedEntry) -> &str {
    let marked = entry
        .via
        .strip_prefix(START)
        .and_then(|it| it.rsplit_once(END));
    marked.map_or(&entry.via, |(_, via)| via)
}

/// What to tell a person who ends this entry by hand.
pub(crate) fn reminder(entry: &UnsignedEntry) -> Option<String> {
    let owner = of(entry)?;
    Some(format!(
        "`dfnode apply` made it for {owner}, and makes it again unless you remove it from that file or the chart's values"
    ))
}
