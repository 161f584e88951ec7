//! Shortens the names of a list so that they still differ.

use unicode_width::UnicodeWidthStr as _;

/// Names that differ within this many last characters need nothing else to tell them apart.
const ENDING: usize = 3;

/// Fits `name` into `width` columns. It keeps its end, and if another of `all` ends alike, the places where they differ.
pub(super) fn shorten(name: &str, all: &[&str], width: usize) -> String {
    let chars: Vec<_> = name.chars().collect();
    let common_end = |other: &str| {
        let pairs = name.chars().rev().zip(other.chars().rev());
        pairs.take_while(|(a, b)| a == b).count()
    };
    let others = || all.iter().copied().filter(|it| *it != name);
    let mut places = vec![chars.len()];
    // A difference at the very edge would be shown without the word that it belongs to.
    if others().any(|it| common_end(it) + ENDING >= width) {
        let alike = others().filter(|it| common_end(it) >= ENDING);
        places
            .extend(alike.filter_map(|it| name.chars().zip(it.chars()).position(|(a, b)| a != b)));
    }
    let around = |reach: usize| {
        let mut text = String::new();
        for (at, char) in chars.iter().enumerate() {
            if places.iter().any(|place| place.abs_diff(at) <= reach) {
                text.push(*char);
            } else if !text.ends_with('…') {
                text.push('…');
            }
        }
        text
    };
    let mut forms = (1..=width.min(chars.len())).rev().map(around);
    forms
        .find(|it| it.width() <= width)
        .unwrap_or_else(|| around(0))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn short_names_still_differ() {
        let all = [
            "https://files.example/images/2027/a.iso",
            "hf://acme/llm-7b/model-00001-of-00002.safetensors",
            "hf://acme/llm-7b/model-00002-of-00002.safetensors",
            "hf://acme/llm-9b/model-00001-of-00002.safetensors",
            "hf://acme/llm-9b/model-00002-of-00002.safetensors",
        ];
        for width in 12..60 {
            let short = BTreeSet::from(all.map(|it| shorten(it, &all, width)));
            assert_eq!(short.len(), all.len(), "{short:?}");
            assert!(short.iter().all(|it| it.width() <= width), "{short:?}");
        }
        assert_eq!(shorten(all[0], &all, 12), "…/2027/a.iso");
        assert_eq!(shorten(all[1], &all, 60), all[1]);
    }
}
