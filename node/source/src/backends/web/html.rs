//! Finds the links of an HTML page or a style sheet, and the signs of what kind of page it is.

use std::sync::LazyLock;

use html5gum::emitters::callback::{CallbackEmitter, CallbackEvent};
use html5gum::{Span, Tokenizer, naive_next_state};
use regex::Regex;

use crate::file_names::text;

/// The limit on the links of a page, wherever they lead. One more is kept, to show that there are too many.
pub(super) const MAX_LINKS: usize = 500_000;

/// The attributes that are read.
const ATTRIBUTES: [&str; 11] = [
    "href",
    "src",
    "data",
    "poster",
    "background",
    "srcset",
    "style",
    "rel",
    "type",
    "http-equiv",
    "content",
];

static IN_STYLE: LazyLock<Regex> = LazyLock::new(|| {
    let pattern =
        r#"/\*(?s:.*?)\*/()|(?:url\(|@import)\s*(?:"([^"]*)"|'([^']*)')|url\(\s*([^\s)]*)"#;
    Regex::new(pattern).expect("the pattern is constant")
});

/// What a page does with a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// The reader can follow it.
    Anchor,
    /// It leads to the next page.
    Next,
    /// It is a part of the page, such as an image.
    Embedded,
}

#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) target: String,
    /// The text that the reader sees.
    pub(super) label: String,
    pub(super) role: Role,
}

/// What matters of a page.
#[derive(Debug, Default)]
pub(crate) struct Outline {
    pub(crate) links: Vec<Link>,
    /// The URL to which the links are relative, if the page names one.
    pub(super) base: Option<String>,
    /// In lower case.
    pub(super) title: String,
    pub(super) asks_for_password: bool,
    /// Whether it has a script, a form, or a link that the browser follows by itself.
    pub(super) is_active: bool,
    pub(super) has_text: bool,
}

impl Outline {
    pub(super) fn of_html(page: &[u8]) -> Self {
        let mut reader = Reader::default();
        let emitter = CallbackEmitter::new(|event: CallbackEvent<'_>, _: Span<()>| {
            let is_open = matches!(
                event,
                CallbackEvent::CloseStartTag {
                    self_closing: false
                }
            );
            reader.take(&event);
            // No script runs here, so the content of `noscript` is markup.
            naive_next_state(&reader.tag).filter(|_| is_open && reader.tag != b"noscript")
        });
        let mut tokenizer = Tokenizer::new_with_emitter(page, emitter);
        while let Some(Ok(state)) = tokenizer.next() {
            tokenizer.set_state(state);
        }
        drop(tokenizer);
        reader.outline
    }

    pub(super) fn add(&mut self, target: &str, role: Role) {
        if self.links.len() <= MAX_LINKS {
            self.links.push(Link {
                target: target.to_owned(),
                label: String::new(),
                role,
            });
        }
    }

    pub(super) fn add_style(&mut self, style: &str) {
        for found in IN_STYLE.captures_iter(style) {
            let (_, [target]) = found.extract();
            if !target.is_empty() {
                self.add(target, Role::Embedded);
            }
        }
    }
}

#[derive(Default)]
struct Reader {
    outline: Outline,
    /// The last start tag, until any tag ends.
    tag: Vec<u8>,
    /// Its values of [`ATTRIBUTES`].
    values: [Option<String>; ATTRIBUTES.len()],
    /// The index of the attribute whose value comes next.
    attribute: Option<usize>,
    /// The index of the link whose label is being read.
    anchor: Option<usize>,
}

impl Reader {
    fn take(&mut self, event: &CallbackEvent<'_>) {
        match *event {
            CallbackEvent::OpenStartTag { name } => {
                name.clone_into(&mut self.tag);
                self.values.fill(None);
            }
            CallbackEvent::AttributeName { name } => {
                let index = ATTRIBUTES.iter().position(|it| it.as_bytes() == name);
                self.attribute = index.filter(|index| self.values[*index].is_none());
            }
            CallbackEvent::AttributeValue { value } => {
                if let Some(index) = self.attribute {
                    self.values[index] = Some(text(value));
                }
            }
            CallbackEvent::CloseStartTag { .. } => self.take_tag(),
            CallbackEvent::EndTag { name } => {
                self.tag.clear();
                self.anchor.take_if(|_| name == b"a");
            }
            CallbackEvent::String { value } => self.take_text(text(value).trim()),
            CallbackEvent::Comment { .. }
            | CallbackEvent::Doctype { .. }
            | CallbackEvent::ProcessingInstruction { .. }
            | CallbackEvent::Error(_) => {}
        }
    }

    fn take_text(&mut self, text: &str) {
        let outline = &mut self.outline;
        outline.has_text |= !text.is_empty();
        match &self.tag[..] {
            b"style" => outline.add_style(text),
            b"title" | b"h1" if outline.title.is_empty() => outline.title = text.to_lowercase(),
            _ => {
                if let Some(link) = self.anchor.and_then(|it| outline.links.get_mut(it)) {
                    link.label.push_str(text);
                }
            }
        }
    }

    fn take_tag(&mut self) {
        let [
            href,
            src,
            data,
            poster,
            background,
            srcset,
            style,
            rel,
            kind,
            header,
            content,
        ] = self.values.each_ref().map(Option::as_deref);
        let has = |words: Option<&str>, word| {
            let mut words = words.unwrap_or_default().split_whitespace();
            words.any(|it| it.eq_ignore_ascii_case(word))
        };
        let outline = &mut self.outline;
        match (&self.tag[..], href) {
            (b"base", Some(href)) => _ = outline.base.get_or_insert_with(|| href.to_owned()),
            (b"a" | b"link", Some(href)) if has(rel, "next") => outline.add(href, Role::Next),
            (b"a" | b"area", Some(href)) => {
                self.anchor = Some(outline.links.len());
                outline.add(href, Role::Anchor);
            }
            (b"link", Some(href)) => outline.add(href, Role::Embedded),
            (b"input", _) => outline.asks_for_password |= has(kind, "password"),
            (b"script" | b"form", _) => outline.is_active = true,
            (b"meta", _) if has(header, "refresh") => {
                if let Some((_, target)) = content.and_then(|it| it.split_once('=')) {
                    outline.is_active = true;
                    outline.add(target.trim_matches([' ', '"', '\'']), Role::Anchor);
                }
            }
            _ => {}
        }
        let choices = srcset
            .filter(|it| !it.contains("data:"))
            .unwrap_or_default();
        let choices = choices.split(',').map(|it| it.split_whitespace().next());
        let parts = [
            src,
            data.filter(|_| self.tag == b"object"),
            poster,
            background,
        ];
        for target in parts.into_iter().chain(choices).flatten() {
            outline.add(target, Role::Embedded);
        }
        if let Some(style) = style {
            outline.add_style(style);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_read_as_a_browser_does() {
        let page = br#"<title>A <a href=no></title><!-- <a href=no> --><script>"<a href=no>"</script>
            <A title="> href=no" HREF='a&#47;&eacute;&amp;amp;' href=no><b>A</b></a><noscript><a href=b/></noscript>
            <style>/* url(no) */ @import "c"; p { x: url( d ) }</style><img srcset="e 1x,f 2x">
            <meta http-equiv=Refresh content="0; URL='g'">"#;
        let outline = Outline::of_html(page);
        let targets: Vec<_> = outline.links.iter().map(|it| &it.target).collect();
        assert_eq!(targets, ["a/é&amp;", "b/", "c", "d", "e", "f", "g"]);
        assert_eq!(outline.links[0].label, "A");
    }
}
