//! Reads the flat XML in which stores and WebDAV servers list their files.

use std::collections::BTreeMap;
use std::mem::take;

use quick_xml::Reader;
use quick_xml::escape::resolve_predefined_entity;
use quick_xml::events::Event;

/// The limit on the records of a document.
const MAX_RECORDS: usize = 200_000;
/// The limit on the different elements of a record. Further ones are ignored.
const MAX_FIELDS: usize = 64;

/// The text of elements by their local names, however they are nested. Of equal names the first with text counts.
#[derive(Debug, Default)]
pub(crate) struct Fields(BTreeMap<String, String>);

impl Fields {
    /// The text of an element, unless that is empty.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        Some(&**self.0.get(name)?).filter(|text| !text.is_empty())
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    fn add(&mut self, name: &str, text: String) {
        if self.0.len() < MAX_FIELDS && self.get(name).is_none() {
            self.0.insert(name.to_owned(), text);
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Document {
    pub(crate) records: Vec<Fields>,
    /// The elements outside the records. The root is among them only if the document is complete.
    pub(crate) rest: Fields,
}

/// The text of the first element with this name in a short document.
pub fn xml_element(text: &str, name: &str) -> Option<String> {
    Some(parse(text, &[])?.rest.get(name)?.trim().to_owned())
}

/// Parses `text`, in which the elements with one of `names` are records. `None` if it is malformed.
pub(crate) fn parse(text: &str, names: &[&str]) -> Option<Document> {
    let mut reader = Reader::from_str(text);
    reader.config_mut().expand_empty_elements = true;
    let (mut document, mut record, mut text) = (Document::default(), None, String::new());
    let (mut depth, mut record_depth) = (0_usize, 0);
    loop {
        match reader.read_event().ok()? {
            Event::Start(start) => {
                depth += 1;
                text.clear();
                // The owner of a blob chooses the names of its metadata.
                if record.is_none() && names.contains(&start.local_name().into_inner()) {
                    (record, record_depth) = (Some(Fields::default()), depth);
                }
            }
            Event::End(end) => {
                depth = depth.checked_sub(1)?;
                let name = end.local_name().into_inner();
                let fields = record.as_mut().unwrap_or(&mut document.rest);
                fields.add(name, take(&mut text));
                document
                    .records
                    .extend(record.take_if(|_| depth < record_depth));
                if document.records.len() > MAX_RECORDS {
                    return None;
                }
            }
            Event::Text(part) => text.push_str(&part),
            Event::CData(part) => text.push_str(&part),
            Event::GeneralRef(name) => match name.resolve_char_ref().ok()? {
                Some(letter) => text.push(letter),
                None => text.push_str(resolve_predefined_entity(&name)?),
            },
            Event::Eof => return (depth == 0).then_some(document),
            Event::Empty(_)
            | Event::Comment(_)
            | Event::Decl(_)
            | Event::PI(_)
            | Event::DocType(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_listing_is_malformed() {
        let whole = "<List><Item><Key> a&lt;</Key></Item><Next/></List>";
        let document = parse(whole, &["Item"]).unwrap();
        assert_eq!(document.records[0].get("Key"), Some(" a<"));
        assert!(document.rest.has("Next") && !document.rest.has("Key"));
        assert!((1..whole.len()).all(|end| parse(&whole[..end], &["Item"]).is_none()));
    }
}
