//! Finds the links of an HTML page or a style sheet, and the signs of what kind of page it is.

use std::sync::LazyLock;

use html5gum::emitters::callback::{CallbackEmitter, CallbackEvent};
use html5gum::{Span, Tokenizer, naive_next_state};
use regex::{Regex, bytes};

use crate::file_name_encoding::{of_segment, text};

/// The limit on the links of a page, wherever they lead. One more is kept, to show that there are too many.
pub(super) const MAX_LINKS: usize = 500_000;

/// No longer target or title is searched for markup.
const MAX_NAME_BYTES: usize = 4096;
/// How many texts of a page are kept.
pub(super) const MAX_TEXTS: usize = 4;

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

static ENTITY: LazyLock<bytes::Regex> = LazyLock::new(|| {
    bytes::Regex::new("&[A-Za-z][A-Za-z0-9]+;?").expect("the pattern is constant")
});

/// Escapes each `&name` that lacks its semicolon. A browser would find a sign in the file name `a&copy.txt`.
fn escape_ampersands(page: &[u8]) -> Vec<u8> {
    let (mut escaped, mut done) = (Vec::with_capacity(page.len()), 0);
    for found in ENTITY.find_iter(page) {
        if !found.as_bytes().ends_with(b";") {
            escaped.extend_from_slice(&page[done..found.start()]);
            escaped.extend_from_slice(b"&amp;");
            done = found.start() + 1;
        }
    }
    escaped.extend_from_slice(&page[done..]);
    escaped
}

/// What a page does with a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LinkRole {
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
    pub(super) role: LinkRole,
}

/// What matters of a page.
#[derive(Debug, Default)]
pub(crate) struct PageSummary {
    pub(crate) links: Vec<Link>,
    /// The URL to which the links are relative, if the page names one.
    pub(super) base: Option<String>,
    /// In lower case.
    pub(super) title: String,
    pub(super) asks_for_password: bool,
    /// Whether it has a script, a form, or a link that the browser follows by itself.
    pub(super) is_active: bool,
    /// Its first texts, in lower case.
    pub(super) texts: Vec<String>,
    /// Whether an unescaped name has begun a comment, which hides links.
    pub(super) is_garbled: bool,
}

impl PageSummary {
    pub(super) fn of_html(page: &[u8]) -> Self {
        let page = escape_ampersands(page);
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
        let mut tokenizer = Tokenizer::new_with_emitter(page.as_slice(), emitter);
        while let Some(Ok(state)) = tokenizer.next() {
            tokenizer.set_state(state);
        }
        drop(tokenizer);
        reader.outline
    }

    pub(super) fn add(&mut self, target: &str, role: LinkRole) {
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
                self.add(target, LinkRole::Embedded);
            }
        }
    }
}

#[derive(Default)]
struct Reader {
    outline: PageSummary,
    /// The last start tag, until any tag ends.
    tag: Vec<u8>,
    /// Its values of [`ATTRIBUTES`].
    values: [Option<String>; ATTRIBUTES.len()],
    /// The index of the attribute whose value comes next.
    attribute: Option<usize>,
    /// The index of the link whose label is being read.
    anchor: Option<usize>,
    /// That link's target, decoded and in lower case.
    name: String,
    is_in_heading: bool,
}

impl Reader {
    fn take(&mut self, event: &CallbackEvent<'_>) {
        match *event {
            CallbackEvent::OpenStartTag { name } => {
                name.clone_into(&mut self.tag);
                self.values.fill(None);
                self.is_in_heading |= name == b"h1";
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
            CallbackEvent::CloseStartTag { .. }
                if naive_next_state(&self.tag).is_some() && self.is_in_name(&text(&self.tag)) =>
            {
                self.tag.clear();
            }
            CallbackEvent::CloseStartTag { .. } => self.take_tag(),
            CallbackEvent::Comment { value } if self.is_in_name("!--") => {
                self.outline.is_garbled |= text(value).to_lowercase().contains("href=");
            }
            CallbackEvent::EndTag { name } => {
                self.tag.clear();
                self.anchor.take_if(|_| name == b"a");
                self.is_in_heading = false;
            }
            CallbackEvent::String { value } => self.take_text(text(value).trim()),
            CallbackEvent::Comment { .. }
            | CallbackEvent::Doctype { .. }
            | CallbackEvent::ProcessingInstruction { .. }
            | CallbackEvent::Error(_) => {}
        }
    }

    /// Whether `<` and `markup` belong to the name of the linked file or of the folder, which the server has not escaped.
    fn is_in_name(&self, markup: &str) -> bool {
        let (start, title) = (format!("<{markup}"), &self.outline.title);
        self.anchor.is_some() && self.name.contains(&start)
            || self.is_in_heading && title.len() <= MAX_NAME_BYTES && title.contains(&start)
    }

    fn take_text(&mut self, text: &str) {
        let outline = &mut self.outline;
        if !text.is_empty() && outline.texts.len() < MAX_TEXTS {
            outline.texts.push(text.to_lowercase());
        }
        match &self.tag[..] {
            b"style" => outline.add_style(&text.replace("&amp;", "&")),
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
            (b"a" | b"link", Some(href)) if has(rel, "next") => outline.add(href, LinkRole::Next),
            (b"a" | b"area", Some(href)) => {
                self.anchor = Some(outline.links.len());
                self.name.clear();
                if href.len() <= MAX_NAME_BYTES {
                    self.name = text(&of_segment(href)).to_lowercase();
                }
                outline.add(href, LinkRole::Anchor);
            }
            (b"link", Some(href)) => outline.add(href, LinkRole::Embedded),
            (b"input", _) => outline.asks_for_password |= has(kind, "password"),
            (b"script" | b"form", _) => outline.is_active = true,
            (b"meta", _) if has(header, "refresh") => {
                if let Some((_, target)) = content.and_then(|it| it.split_once('=')) {
                    outline.is_active = true;
                    outline.add(target.trim_matches([' ', '"', '\'']), LinkRole::Anchor);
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
            outline.add(target, LinkRole::Embedded);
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
    fn unescaped_names_hide_nothing() {
        let page = br#"<a href="%3Ctitle%3E"><title></a><a href="a&copy.txt">a</a>"#;
        let outline = PageSummary::of_html(page);
        let targets: Vec<_> = outline.links.iter().map(|it| &it.target).collect();
        assert_eq!(targets, ["%3Ctitle%3E", "a&copy.txt"]);
    }

    #[test]
    fn links_are_read_as_a_browser_does() {
        let page = br#"<title>A <a href=no></title><!-- <a href=no> --><script>"<a href=no>"</script>
            <A title="> href=no" HREF='a&#47;&eacute;&amp;amp;' href=no><b>A</b></a><noscript><a href=b/></noscript>
            <style>/* url(no) */ @import "c"; p { x: url( d ) }</style><img srcset="e 1x,f 2x">
            <meta http-equiv=Refresh content="0; URL='g'">"#;
        let outline = PageSummary::of_html(page);
        let targets: Vec<_> = outline.links.iter().map(|it| &it.target).collect();
        assert_eq!(targets, ["a/é&amp;", "b/", "c", "d", "e", "f", "g"]);
        assert_eq!(outline.links[0].label, "A");
    }
}
