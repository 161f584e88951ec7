//! Remembers how far a watch of the Kubernetes API has come, so that the next one does not replay every object.

use serde_json::Value;
use url::form_urlencoded::Serializer;

use super::api_lists::metadata;

/// The version after which the next watch begins. Without one, it begins with an `ADDED` event for every object.
#[derive(Debug, Default)]
pub(super) struct ResourceVersion(Option<String>);

impl ResourceVersion {
    /// The query for a watch that lasts `seconds`. Bookmarks keep the version recent while nothing changes. The API takes
    /// a replay with bookmarks for a streamed list, which it refuses if its etcd is old.
    pub(super) fn query(&self, seconds: u64) -> String {
        Serializer::new(String::new())
            .append_pair("watch", "true")
            .append_pair("allowWatchBookmarks", &self.0.is_some().to_string())
            .append_pair("resourceVersion", self.0.as_deref().unwrap_or("0"))
            .append_pair("timeoutSeconds", &seconds.to_string())
            .finish()
    }

    /// Moves past `event`. Returns whether that is about an object.
    pub(super) fn advance(&mut self, event: &Value) -> bool {
        let kind = event["type"].as_str().unwrap_or_default();
        let version = metadata(&event["object"], "resourceVersion");
        match kind {
            // The API has probably forgotten the version.
            "ERROR" => self.0 = None,
            // A replay is not in the order of versions, and may break off before its end.
            "ADDED" if self.0.is_none() => {}
            _ => self.0 = (!version.is_empty()).then(|| version.to_owned()),
        }
        matches!(kind, "ADDED" | "MODIFIED" | "DELETED")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_watch_resumes_only_after_a_whole_replay() {
        let mut position = ResourceVersion::default();
        for (kind, version, is_object, next) in [
            ("ADDED", "7", true, "0"),
            ("ADDED", "3", true, "0"),
            ("BOOKMARK", "9", false, "9"),
            ("ADDED", "10", true, "10"),
            ("DELETED", "11", true, "11"),
            ("ERROR", "", false, "0"),
            ("ADDED", "7", true, "0"),
            ("MODIFIED", "12", true, "12"),
        ] {
            let event = json!({"type": kind, "object": {"metadata": {"resourceVersion": version}}});
            assert_eq!(position.advance(&event), is_object, "{event}");
            let query = position.query(120);
            let expected = format!("Bookmarks={}&resourceVersion={next}&", next != "0");
            assert!(query.contains(&expected), "{event}: {query}");
        }
    }
}
