//! Texts and lists of hosts that stay short and printable, whoever sends them.

use std::fmt;
use std::ops::Deref;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A longer text loses its middle.
const MAX_TEXT_BYTES: usize = 400;
/// The limit on the hosts that a list names.
const MAX_NAMES: usize = 8;

/// A line of at most 400 bytes, without control characters.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(from = "String")]
#[schemars(inline, description = "")]
pub struct Text(String);

impl From<String> for Text {
    fn from(mut text: String) -> Self {
        // These reorder the characters around them.
        let is_unprintable = |it: char| {
            it.is_control() || matches!(it, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
        };
        if text.contains(is_unprintable) {
            text = text.replace(is_unprintable, " ");
        }
        if text.len() > MAX_TEXT_BYTES {
            let kept = MAX_TEXT_BYTES / 2 - 2;
            let middle = text.floor_char_boundary(kept)..text.ceil_char_boundary(text.len() - kept);
            text.replace_range(middle, "…");
        }
        Self(text)
    }
}

impl From<&str> for Text {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl Text {
    /// Whether it contains `search`, in any case of ASCII letters.
    pub fn matches(&self, search: &str) -> bool {
        let has = |text: &[u8], search: &[u8]| {
            text.windows(search.len())
                .any(|it| it.eq_ignore_ascii_case(search))
        };
        let has_escapes = self.0.contains('%') || search.contains('%');
        search.is_empty()
            || has(self.0.as_bytes(), search.as_bytes())
            || has_escapes && has(&unescaped(&self.0), &unescaped(search))
    }
}

/// Undoes the escapes of a URL.
fn unescaped(text: &str) -> Vec<u8> {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let decode = |(digits, rest)| Some((u8::from_str_radix(digits, 16).ok()?, rest));
        let (byte, rest) = part
            .split_at_checked(2)
            .and_then(decode)
            .unwrap_or((b'%', part));
        bytes.push(byte);
        bytes.extend(rest.as_bytes());
    }
    bytes
}

impl Deref for Text {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// Some hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Names {
    /// How many they are.
    pub count: u64,
    /// The first eight names.
    pub names: Vec<Text>,
}

impl Names {
    /// A single host.
    pub fn of(name: Text) -> Self {
        Self {
            count: 1,
            names: vec![name],
        }
    }

    /// Adds other hosts.
    pub fn merge(&mut self, other: Self) {
        add(&mut self.count, other.count);
        self.names.extend(other.names);
        self.names.sort_unstable();
        self.names.truncate(MAX_NAMES);
    }

    /// Adds hosts that may be here already. If some have no name, the count may be too low.
    pub(crate) fn unite(&mut self, other: &Self) {
        self.names.extend_from_slice(&other.names);
        self.names.sort_unstable();
        self.names.dedup();
        self.count = self.count.max(other.count).max(self.names.len() as u64);
        self.names.truncate(MAX_NAMES);
    }

    /// Names up to `most` hosts, and counts the rest.
    pub fn list(&self, most: usize) -> String {
        let named: Vec<&str> = self.names.iter().take(most).map(|name| &**name).collect();
        match self.count.saturating_sub(named.len() as u64) {
            0 => named.join(", "),
            all if named.is_empty() => counted(all, "host"),
            more => format!("{} and {more} more", named.join(", ")),
        }
    }
}

impl FromIterator<Text> for Names {
    fn from_iter<I: IntoIterator<Item = Text>>(names: I) -> Self {
        let mut all = Self::default();
        names.into_iter().for_each(|name| all.merge(Self::of(name)));
        all
    }
}

/// Adds a number that a member has chosen.
pub(crate) const fn add(sum: &mut u64, more: u64) {
    *sum = sum.saturating_add(more);
}

/// Adds the rows `more` to `rows`, and merges those with equal keys. The result is in the order of the keys.
pub(crate) fn merge_rows<T>(
    rows: &mut Vec<T>,
    more: Vec<T>,
    order: impl Fn(&T, &T) -> std::cmp::Ordering,
    merge: impl Fn(&mut T, T),
) {
    let mut all = std::mem::take(rows);
    all.extend(more);
    all.sort_by(&order);
    for row in all {
        match rows.last_mut().filter(|last| order(last, &row).is_eq()) {
            Some(last) => merge(last, row),
            None => rows.push(row),
        }
    }
}

/// Formats a number of bytes with a binary unit.
pub fn size(bytes: u64) -> String {
    let power = bytes.max(1).ilog2() / 10;
    let Some(unit) = power
        .checked_sub(1)
        .and_then(|it| "KMGTPE".chars().nth(it as usize))
    else {
        return format!("{bytes} B");
    };
    let hundredths = ((u128::from(bytes) * 200) >> (10 * power)).div_ceil(2);
    format!("{}.{:02} {unit}iB", hundredths / 100, hundredths % 100)
}

/// `1 host` or `2 hosts`.
pub fn counted(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_members_text_is_short_and_printable() {
        let sent = serde_json::to_string(&format!("a\x1b[2J\u{202e}{}z", "é".repeat(999)));
        let text: Text = serde_json::from_str(&sent.unwrap()).unwrap();
        assert!(
            text.starts_with("a [2J é") && text.ends_with("éz"),
            "{text}"
        );
        assert!(text.len() <= MAX_TEXT_BYTES);
        assert_eq!(Text::from(&*text), text);
    }

    #[test]
    fn sizes_have_binary_units() {
        let sizes = [0, 1023, 1536, 5 << 30, u64::MAX].map(size);
        assert_eq!(
            sizes,
            ["0 B", "1023 B", "1.50 KiB", "5.00 GiB", "16.00 EiB"]
        );
    }
}
