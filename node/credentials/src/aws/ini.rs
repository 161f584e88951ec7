//! The syntax of AWS's files, which is that of Python's `configparser`.

use std::collections::BTreeMap;

/// The section whose keys all others inherit.
const INHERITED: &str = "DEFAULT";

/// Values by their keys in lower case. A table of further settings is a value that begins with a line break.
pub(super) type Section = BTreeMap<String, String>;

/// Returns the sections in their order, or the number of a wrong line and what to do about it.
pub(super) fn parse(text: &str) -> Result<Vec<(String, Section)>, (usize, &'static str)> {
    let mut sections: Vec<(String, Section)> = Vec::new();
    // The last key and its indentation. A line that is indented further continues its value.
    let mut open: Option<(String, usize)> = None;
    for (number, whole) in (1..).zip(text.lines()) {
        let line = whole.trim();
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        let indent = whole.chars().take_while(|it| it.is_whitespace()).count();
        let continued = open.as_ref().filter(|it| indent > it.1);
        if let Some(value) = continued.and_then(|it| sections.last_mut()?.1.get_mut(&it.0)) {
            value.extend(["\n", line]);
            if value.starts_with('\n') && !line.contains('=') {
                return Err((number, "write KEY = VALUE"));
            }
        } else if let Some((name, _)) = line.strip_prefix('[').and_then(|it| it.rsplit_once(']')) {
            if sections.iter().any(|it| it.0 == name) {
                return Err((number, "this section is repeated; join the two"));
            }
            sections.push((name.to_owned(), Section::new()));
            open = None;
        } else {
            let (_, section) = sections
                .last_mut()
                .ok_or((number, "write a section such as [default] first"))?;
            let pair = line.split_once(['=', ':']).filter(|it| !it.0.is_empty());
            let (key, value) = pair.ok_or((number, "write KEY = VALUE"))?;
            let key = key.trim().to_lowercase();
            if section
                .insert(key.clone(), value.trim().to_owned())
                .is_some()
            {
                return Err((number, "this key is repeated; remove one"));
            }
            open = Some((key, indent));
        }
    }
    let (inherited, own): (Vec<_>, Vec<_>) = sections.into_iter().partition(|it| it.0 == INHERITED);
    let inherited: Section = inherited.into_iter().flat_map(|it| it.1).collect();
    let complete =
        |(name, own): (String, Section)| (name, inherited.clone().into_iter().chain(own).collect());
    Ok(own.into_iter().map(complete).collect())
}

/// The value of `key` in a section's `table`.
pub(super) fn nested<'a>(section: &'a Section, table: &str, key: &str) -> Option<&'a str> {
    let lines = section.get(table)?.strip_prefix('\n')?.lines();
    let (_, value) = lines
        .filter_map(|it| it.split_once('='))
        .rfind(|it| it.0.trim() == key)?;
    Some(value.trim()).filter(|it| !it.is_empty())
}

/// Splits a text at its spaces, with a shell's quotes and backslashes. `None` if a quote is not closed.
pub(super) fn words(text: &str) -> Option<Vec<String>> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut letters = text.chars();
    while let Some(letter) = letters.next() {
        match (quote, letter) {
            (None, ' ' | '\t' | '\n') => words.extend(word.take()),
            (None, '"' | '\'') => {
                word.get_or_insert_default();
                quote = Some(letter);
            }
            (Some(mark), _) if mark == letter => quote = None,
            (None | Some('"'), '\\') => {
                let (next, word) = (letters.next()?, word.get_or_insert_default());
                if quote.is_some() && !matches!(next, '"' | '\\') {
                    word.push('\\');
                }
                word.push(next);
            }
            _ => word.get_or_insert_default().push(letter),
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}
