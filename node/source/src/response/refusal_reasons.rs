//! Remembers why stores and hubs have refused requests.
//!
//! A vendor's text may name accounts, keys and private paths, and a failure travels to peers, logs and other callers. The
//! text therefore stays here, where only a caller with the same URL and credential finds it.
//!
//! If the node cannot obtain one of its own keys, a job's error likewise names only the key. It does not quote the
//! token service or the credential program, because every member reads that error. `dfnode get` tells the reason to the
//! key's users.

use std::collections::VecDeque;
use std::time::Duration;

use hyper::header::HeaderMap;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;
use url::Url;

use crate::backends::aws_endpoints::named_region;
use crate::backends::url_parts::decode;
use crate::backends::xml;
use crate::hubs::HubPath;
use crate::request::ReadRequest;
use crate::request::auth::Auth;

/// The limit on remembered texts.
const MAX_REASONS: usize = 1024;
/// The limit on the length of one.
const MAX_REASON_CHARS: usize = 600;
/// How long one is remembered.
const REASON_TTL: Duration = Duration::from_mins(2);
/// A shorter part of a credential is no secret, and would match ordinary words.
const MIN_SECRET_BYTES: usize = 12;

/// The hash of what a text is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReasonKey(blake3::Hash);

impl ReasonKey {
    /// Why `request` got this status.
    pub(crate) fn failure(request: &ReadRequest, status: u16) -> Self {
        let url = &request.what.url;
        // A hub's file is read by its commit, while the caller knows its branch.
        let is_exact = status == 404 || HubPath::of(url).is_none();
        let query: Vec<_> = url
            .query_pairs()
            .filter(|(name, _)| is_exact || name == "endpoint")
            .collect();
        let name = (
            url.scheme(),
            url.authority(),
            url.path().trim_end_matches('/'),
            query,
        );
        let roots = request.what.cacert.as_deref().map(blake3::hash);
        let fields = (status, name, request.secrets(), roots);
        Self(blake3::hash(format!("{fields:?}").as_bytes()))
    }

    /// Which region the store has named for the bucket of `url` to the holder of this key.
    pub(crate) fn region(url: &Url, auth: &Auth) -> Option<Self> {
        let Auth::Key { id, secret, .. } = auth else {
            return None;
        };
        let fields = (url.scheme(), url.authority(), id, secret);
        Some(Self(blake3::hash(format!("{fields:?}").as_bytes())))
    }
}

/// The latest texts, the oldest first.
#[derive(Default)]
pub(crate) struct RefusalReasons(Mutex<VecDeque<(ReasonKey, Instant, String)>>);

impl std::fmt::Debug for RefusalReasons {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Reasons(…)")
    }
}

impl RefusalReasons {
    /// Replaces the text about `topic`.
    fn note(&self, topic: ReasonKey, text: Option<String>) {
        let mut all = self.0.lock();
        all.retain(|it| it.0 != topic);
        all.extend(text.map(|text| (topic, Instant::now(), text)));
        if all.len() > MAX_REASONS {
            all.pop_front();
        }
    }

    pub(crate) fn get(&self, topic: ReasonKey) -> Option<String> {
        let all = self.0.lock();
        let (_, since, text) = all.iter().find(|it| it.0 == topic)?;
        (since.elapsed() < REASON_TTL).then(|| text.clone())
    }
}

/// The caller for whom a source's texts are kept.
#[derive(Clone, Copy)]
pub(crate) struct ReasonOwner<'a> {
    pub(crate) request: &'a ReadRequest,
    pub(crate) reasons: &'a RefusalReasons,
}

impl ReasonOwner<'_> {
    pub(crate) fn note_error(self, status: u16, headers: &HeaderMap, body: &str) {
        let reason = reason_of(headers, body, &sent_secrets(self.request));
        self.reasons
            .note(ReasonKey::failure(self.request, status), reason);
    }

    /// Keeps the region that the message of a failure names, if any.
    pub(crate) fn note_region(self, failure: &str) {
        let ReadRequest { what, auth, .. } = self.request;
        let topic = auth
            .as_ref()
            .and_then(|auth| ReasonKey::region(&what.url, auth));
        if let Some((topic, region)) = topic.zip(named_region(failure)) {
            self.reasons.note(topic, Some(region.to_owned()));
        }
    }
}

/// The code and the message in a vendor's error, as one short line without any of the `secrets`.
pub fn reason_of(headers: &HeaderMap, body: &str, secrets: &[String]) -> Option<String> {
    let xml = xml::parse(body, &[]).unwrap_or_default().rest;
    let json: Value = serde_json::from_str(body).unwrap_or_default();
    let find = |names: &[&str], element: &str, pointers: &[&str]| {
        let header = names.iter().find_map(|name| headers.get(*name));
        let header = header.map(|it| String::from_utf8_lossy(it.as_bytes()).into_owned());
        let in_json = || pointers.iter().find_map(|it| json.pointer(it)?.as_str());
        header.or_else(|| xml.get(element).or_else(in_json).map(str::to_owned))
    };
    let code = find(
        &[
            "x-error-code",
            "x-ms-error-code",
            "x-amz-error-code",
            "x-minio-error-code",
        ],
        "Code",
        &["/RemoteException/exception", "/Code", "/code"],
    );
    let message = find(
        &[
            "x-error-message",
            "x-amz-error-message",
            "x-minio-error-desc",
        ],
        "Message",
        &[
            "/RemoteException/message",
            "/error/message",
            "/error_description",
            "/error",
            "/Message",
            "/message",
        ],
    );
    let details = ["Details", "AuthenticationErrorDetail"]
        .into_iter()
        .find_map(|name| xml.get(name));
    // Further lines hold a stack trace, the request's id or the signed text.
    let parts = [code.as_deref(), message.as_deref(), details]
        .into_iter()
        .flatten();
    let parts: Vec<_> = parts
        .filter_map(|it| Some(it.trim().lines().next()?.trim_end_matches('.')))
        .collect();
    let mut text = parts.join(": ");
    for secret in secrets.iter().filter(|it| it.len() >= MIN_SECRET_BYTES) {
        text = text.replace(secret, "…");
    }
    Some(one_line(&text)).filter(|text| !text.is_empty())
}

/// Shortens a stranger's text, and removes the characters that control a terminal or the direction of writing.
pub fn one_line(text: &str) -> String {
    let is_gap = |it: char| {
        it.is_control()
            || it.is_whitespace()
            || matches!(it, '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}')
    };
    let words: Vec<_> = text.split(is_gap).filter(|it| !it.is_empty()).collect();
    let mut line = words.join(" ");
    if let Some((end, _)) = line.char_indices().nth(MAX_REASON_CHARS) {
        line.replace_range(end.., "…");
    }
    line
}

/// The secret texts of a request, which a server might repeat.
fn sent_secrets(request: &ReadRequest) -> Vec<String> {
    match request.auth.as_ref().and_then(|auth| auth.split().1) {
        Some(Auth::Key { secret, token, .. }) => token.iter().chain([secret]).cloned().collect(),
        Some(Auth::Query { parameters }) => {
            let pairs = parameters.split('&').filter_map(|it| it.split_once('='));
            let pairs = pairs.filter(|(name, _)| *name != "user.name");
            pairs
                .flat_map(|(_, it)| [it.to_owned(), decode(it)])
                .collect()
        }
        Some(Auth::Bearer { token }) => vec![token.clone()],
        Some(_) | None => {
            let all = request.secrets();
            all.iter()
                .filter_map(|(_, it)| it.rsplit(' ').next())
                .map(str::to_owned)
                .collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[rustfmt::skip]
    fn each_vendors_reason_is_one_harmless_line() {
        let of = |body: &str| reason_of(&HeaderMap::new(), body, &["a-very-secret-token".to_owned()]);
        for (body, reason) in [
            ("<Error><Code>AccessDenied</Code><Message>No kms:Decrypt.</Message></Error>", "AccessDenied: No kms:Decrypt"),
            ("\u{feff}<?xml version=\"1.0\"?><Error><Code>A</Code><Message>b\nRequestId:1</Message></Error>", "A: b"),
            ("<Error><Code>A</Code><Message>b.</Message><Details>c</Details></Error>", "A: b: c"),
            (r#"{"RemoteException": {"exception": "StandbyException", "message": "m\n\tat x"}}"#, "StandbyException: m"),
            (r#"{"error": {"code": 403, "message": "no billing"}}"#, "no billing"),
            (r#"{"Code": 10010, "Message": "no token"}"#, "no token"),
            (r#"{"error": "a\u001b[2J\r\u009b\u202eb a-very-secret-token"}"#, "a [2J b …"),
        ] {
            assert_eq!(of(body).as_deref(), Some(reason));
        }
        assert_eq!(of("<html><body>Forbidden</body></html>"), None);
        assert_eq!(one_line(&"é".repeat(9000)).chars().count(), MAX_REASON_CHARS + 1);
    }

    #[test]
    fn the_oldest_reason_makes_room() {
        let (reasons, topic) = (RefusalReasons::default(), |it: usize| {
            ReasonKey(blake3::hash(&it.to_le_bytes()))
        });
        for number in 0..=MAX_REASONS {
            reasons.note(topic(number), Some(number.to_string()));
        }
        assert_eq!(
            [0, 1].map(|it| reasons.get(topic(it))),
            [None, Some("1".to_owned())]
        );
    }
}
