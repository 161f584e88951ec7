//! The entries that give roles to keys.

use dfnode_record::{Entry, GRANT_PREFIX, Grant, PublicKey, Record};

pub(crate) fn grants(record: &Record) -> impl Iterator<Item = (PublicKey, Grant)> {
    record.starting_with(GRANT_PREFIX).filter_map(|entry| {
        let holder = PublicKey::of_digits(entry.body.key.strip_prefix(GRANT_PREFIX)?)?;
        Some((holder, entry.value()?))
    })
}

pub(super) fn describe(entry: &Entry) -> Option<String> {
    let Grant {
        name,
        role,
        is_revoked,
        ..
    } = entry.value()?;
    Some(if is_revoked {
        format!("revoked the key of {name}")
    } else {
        format!("gave {name} the role {role}")
    })
}
