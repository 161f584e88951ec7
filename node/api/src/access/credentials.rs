//! Separates the parts of a request that select content from those that identify the caller.

use std::fmt;

use dfnode_source::share::DigestAddress;
use dfnode_source::{ContentName, is_web, secrets};
use dfnode_tracker::{Selector, Signature, TaskId};
use url::Url;

use crate::get::{Fetch, GetRequest, HeaderRole};

/// Pseudo-header under which a caller's own root certificates enter the task id. It is not a valid header name.
const OWN_ROOTS: &str = ":cacert";

/// Keyed hashes of the request fields that may make the source's response specific to a caller. They are equal on all
/// hosts that share the cluster key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CredentialHash {
    /// Hash of the caller's secrets.
    proof: Hash,
    /// Hash of the secrets and of the headers that a source may vary on. Equals `proof` without such headers.
    choice: Hash,
}

type Hash = [u8; 32];
const NOTHING: Hash = [0; 32];

impl CredentialHash {
    /// An anonymous caller.
    #[cfg(test)]
    const NONE: Self = Self {
        proof: NOTHING,
        choice: NOTHING,
    };

    /// Names the task of anonymous callers when the shared task holds another caller's private response.
    const EVERYBODY: Self = Self {
        proof: NOTHING,
        choice: [0xff; 32],
    };

    /// Computes the credential of `request`.
    pub fn of(request: &Fetch, key: &[u8; 32]) -> Self {
        let headers = request.headers.iter();
        let mut choices: Vec<_> = headers
            .filter(|(name, _)| request.content.is_none() && HeaderRole::may_choose(name))
            .map(|(name, value)| (name.to_ascii_lowercase(), value.clone()))
            .collect();
        let mut proofs = secrets(&request.url, &request.headers, request.auth());
        proofs.extend(unselecting_query(request.location(), &request.filter));
        let of_share = DigestAddress::of(&request.url).filter(|address| address.key.is_some());
        proofs.extend(of_share.map(|address| (String::new(), address.to_string())));
        let proof = hash(&mut proofs, key);
        let choice = if choices.is_empty() {
            proof
        } else {
            proofs.append(&mut choices);
            hash(&mut proofs, key)
        };
        Self { proof, choice }
    }

    /// Whether the caller sent secrets, or headers that the source may vary on.
    pub fn is_some(self) -> bool {
        self.choice != NOTHING
    }

    /// Whether the caller sent secrets.
    pub fn is_secret(self) -> bool {
        self.proof != NOTHING
    }

    /// The credential of the secrets alone.
    #[must_use]
    pub const fn without_choice(self) -> Self {
        Self {
            proof: self.proof,
            choice: self.proof,
        }
    }

    /// The credential that names this caller's private task.
    #[must_use]
    pub fn as_owner(self) -> Self {
        if self.is_some() {
            self
        } else {
            Self::EVERYBODY
        }
    }

    /// The bytes that enter the id of a private task.
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.choice
    }
}

impl GetRequest {
    /// As [`Fetch::has_credentials`].
    pub fn has_credentials(&self) -> bool {
        Fetch::from(self.clone()).has_credentials()
    }
}

impl Fetch {
    /// Whether the request may identify its caller, for example by a password, a token or a signed URL.
    pub fn has_credentials(&self) -> bool {
        // Only the presence of a hash matters, so any key will do.
        CredentialHash::of(self, &NOTHING).is_secret()
    }

    /// Whether the request has headers that a source may vary on.
    #[doc(hidden)]
    pub fn has_choices(&self) -> bool {
        let mut names = self.headers.iter().map(|(name, _)| name);
        names.any(|name| HeaderRole::may_choose(name))
    }

    /// Whether another cluster may be told this request's URL, and would mean the same content by it.
    ///
    /// The mark of a host-local URL is in the tag or the authority, so such a request never crosses.
    #[doc(hidden)]
    pub fn may_cross(&self) -> bool {
        let url = &self.url;
        if !is_web(url) || self.cacert.is_some() || Signature::of(url).is_there() {
            return false;
        }
        match &self.content {
            Some(content) => {
                url.query().is_none()
                    && url.path().ends_with(&format!("/blobs/{}", content.digest))
                    && *content == ContentName::new(content.digest.clone(), url)
            }
            None => task_of(self, None) == task_of(&GetRequest::new(url.clone()), None),
        }
    }
}

/// Hashes names and values independently of their order.
fn hash(fields: &mut [(String, String)], key: &[u8; 32]) -> Hash {
    if fields.is_empty() {
        return NOTHING;
    }
    fields.sort_unstable();
    let mut hasher = blake3::Hasher::new_keyed(key);
    for (name, value) in fields {
        for field in [name, value] {
            hasher.update(&(field.len() as u64).to_le_bytes());
            hasher.update(field.as_bytes());
        }
    }
    *hasher.finalize().as_bytes()
}

impl fmt::Debug for CredentialHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match (self.is_secret(), self.is_some()) {
            (true, _) => "Credential(…)",
            (false, true) => "Credential(choice)",
            (false, false) => "Credential(none)",
        })
    }
}

/// The query parameters that the task id omits. They may grant access.
fn unselecting_query(url: &Url, filter: &[String]) -> Vec<(String, String)> {
    let is_signed = Signature::of(url).is_there();
    let mut pairs: Vec<_> = url
        .query_pairs()
        .filter(|(name, _)| is_signed || filter.iter().any(|dropped| dropped == name.as_ref()))
        .map(|(name, value)| (name.into_owned(), value.into_owned()))
        .collect();
    // Decoding loses bytes that are not UTF-8, and with them the difference between two tokens.
    if pairs
        .iter()
        .any(|(_, value)| value.contains(char::REPLACEMENT_CHARACTER))
    {
        pairs.push((String::new(), url.query().unwrap_or_default().to_owned()));
    }
    pairs
}

/// The task that a request belongs to. With `owner`, the private task of that credential.
pub fn task_of(request: &GetRequest, owner: Option<CredentialHash>) -> TaskId {
    if let Some(address) = DigestAddress::of(&request.url) {
        return address.task();
    }
    if let Some(content) = &request.content {
        return TaskId::of_digest(&content.digest);
    }
    let mut headers = request.headers.clone();
    headers.retain(|(name, value)| is_selecting(name, value));
    if let Some(pem) = &request.cacert {
        // Content fetched under these roots is shared only with callers that trust the same roots.
        headers.push((OWN_ROOTS.to_owned(), blake3::hash(pem).to_string()));
    }
    task_of_url(&request.url, &request.filter, &request.tag, &headers, owner)
}

/// Whether a header selects among representations. A wildcard, which many clients send by default, is equivalent to no
/// header.
fn is_selecting(name: &str, value: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let takes_any = match name.as_str() {
        "accept" => "*/*",
        _ => "*",
    };
    HeaderRole::of(&name) == HeaderRole::Selects && value.trim() != takes_any
}

/// The task of a URL. `headers` must contain only headers that select content.
pub fn task_of_url(
    url: &Url,
    filter: &[String],
    tag: &str,
    headers: &[(String, String)],
    owner: Option<CredentialHash>,
) -> TaskId {
    let headers: Vec<(&str, &str)> = headers
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .collect();
    let credential = owner.filter(|owner| owner.is_some());
    TaskId::of_url(&Selector {
        url,
        filter,
        tag,
        headers: &headers,
        credential: credential
            .as_ref()
            .map(|credential| credential.as_bytes().as_slice()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::get::Auth;

    const KEY: &[u8; 32] = &[7; 32];

    fn request(url: &str, headers: &[(&str, &str)]) -> Fetch {
        let mut request = Fetch::new(url.parse().unwrap());
        request.headers = headers
            .iter()
            .map(|(n, v)| ((*n).to_owned(), (*v).to_owned()))
            .collect();
        request
    }

    #[test]
    fn only_known_harmless_headers_are_not_credentials() {
        let plain = request(
            "http://h/f?a=1",
            &[("Accept", "x/y"), ("X-Request-Id", "1")],
        );
        assert!(!CredentialHash::of(&plain, KEY).is_secret());
        for headers in [
            [("Authorization", "Bearer x")],
            [("Cookie", "a=b")],
            [("X-Secret", "1")],
        ] {
            assert!(CredentialHash::of(&request("http://h/f", &headers), KEY).is_some());
        }
        assert!(CredentialHash::of(&request("http://u:p@h/f", &[]), KEY).is_some());
    }

    #[test]
    fn a_login_and_its_header_are_one_credential() {
        let (user, password) = ("me".to_owned(), "pa:ss".to_owned());
        let header = request("http://h/f", &[("Authorization", "Basic bWU6cGE6c3M=")]);
        let other = request("http://h/f", &[("Authorization", "Bearer x")]);
        let typed = other.with_auth(Auth::Basic { user, password });
        assert!(typed.headers.is_empty() && typed.has_credentials());
        for same in [typed.to_get_request().unwrap().into(), typed] {
            assert_eq!(
                CredentialHash::of(&same, KEY),
                CredentialHash::of(&header, KEY)
            );
        }
    }

    #[test]
    fn a_user_agent_is_not_a_secret() {
        let of = |headers| CredentialHash::of(&request("http://h/f", headers), KEY);
        let browser = of(&[("User-Agent", "Mozilla/5.0")]);
        assert!(browser.is_some() && !browser.is_secret());
        assert_ne!(browser, of(&[("User-Agent", "Wget")]));
        assert_eq!(browser.without_choice(), CredentialHash::NONE);
        let token = of(&[("Authorization", "Bearer x")]);
        let both = of(&[("Authorization", "Bearer x"), ("User-Agent", "Wget")]);
        assert!(both.is_secret() && both != token);
        assert_eq!(both.without_choice(), token);
    }

    #[test]
    fn url_signatures_change_the_credential_not_the_task() {
        let one = request("http://h/f?X-Amz-Signature=a&X-Amz-Date=1", &[]);
        let two = request("http://h/f?X-Amz-Signature=b&X-Amz-Date=2", &[]);
        assert_eq!(task_of(&one, None), task_of(&two, None));
        assert!(CredentialHash::of(&one, KEY).is_some());
        assert_ne!(CredentialHash::of(&one, KEY), CredentialHash::of(&two, KEY));
    }

    #[test]
    fn a_filtered_parameter_is_a_credential() {
        let mut with = request("http://h/f?token=1", &[]);
        with.filter = vec!["token".to_owned()];
        let mut without = request("http://h/f", &[]);
        without.filter.clone_from(&with.filter);
        assert_eq!(task_of(&with, None), task_of(&without, None));
        assert_ne!(
            CredentialHash::of(&with, KEY),
            CredentialHash::of(&without, KEY)
        );
    }

    #[test]
    fn wildcard_accept_equals_no_accept_header() {
        let plain = request("http://h/f", &[]);
        let curls = request("http://h/f", &[("Accept", "*/*")]);
        let wgets = request(
            "http://h/f",
            &[("accept", "*/*"), ("Accept-Encoding", "identity")],
        );
        let picky = request("http://h/f", &[("Accept", "text/html, */*")]);
        for any in [&curls, &wgets] {
            assert_eq!(task_of(any, None), task_of(&plain, None));
            assert_eq!(CredentialHash::of(any, KEY), CredentialHash::NONE);
        }
        assert_ne!(task_of(&picky, None), task_of(&plain, None));
    }

    #[test]
    fn referer_and_forwarding_headers_separate_tasks() {
        for name in ["Referer", "Forwarded", "X-Forwarded-For"] {
            let one = request("http://h/f", &[(name, "a")]);
            assert_eq!(
                CredentialHash::of(&one, KEY),
                CredentialHash::NONE,
                "{name}"
            );
            for other in [
                request("http://h/f", &[(name, "b")]),
                request("http://h/f", &[]),
            ] {
                assert_ne!(task_of(&one, None), task_of(&other, None), "{name}");
            }
        }
    }

    #[test]
    fn custom_root_certificates_separate_tasks() {
        let plain = request("https://h/f", &[]);
        let trusting = |pem: &[u8]| {
            let mut request = plain.clone();
            request.cacert = Some(pem.to_vec());
            request
        };
        let one = task_of(&trusting(b"one"), None);
        assert_eq!(one, task_of(&trusting(b"one"), None));
        for other in [trusting(b"two"), plain.clone()] {
            assert_ne!(one, task_of(&other, None));
        }
        // A header cannot imitate the roots.
        let hash = blake3::hash(b"one").to_string();
        let forged = request("https://h/f", &[(OWN_ROOTS, &hash)]);
        assert_ne!(one, task_of(&forged, None));
    }

    #[test]
    fn signatures_that_are_not_utf_8_stay_apart() {
        let of = |url: &str| CredentialHash::of(&Fetch::new(url.parse().unwrap()), &NOTHING);
        assert_ne!(
            of("http://h/f?signature=%D6"),
            of("http://h/f?signature=%B9")
        );
    }

    #[test]
    fn only_requests_that_their_url_describes_cross() {
        let crosses = |url: &str, change: &dyn Fn(&mut Fetch)| {
            let mut fetch = request(url, &[("Authorization", "Bearer x"), ("Accept", "*/*")]);
            change(&mut fetch);
            fetch.may_cross()
        };
        let file = "http://h/f?a=1";
        assert!(crosses(file, &|_| {}));
        assert!(!crosses(file, &|it| it.filter = vec!["a".to_owned()]));
        assert!(!crosses(file, &|it| it.tag = "host-1/".to_owned()));
        assert!(!crosses(file, &|it| it.cacert = Some(Vec::new())));
        assert!(!crosses(file, &|it| it.headers[1].1 = "a/b".to_owned()));
        assert!(!crosses("http://h/f?X-Amz-Signature=a", &|_| {}));
        assert!(!crosses("s3://bucket/f", &|_| {}));

        let digest = dfnode_tracker::Digest::Sha256([1; 32]);
        let named = |url: &str, mark: &str| {
            crosses(url, &|it| {
                let mut content = ContentName::new(digest.clone(), &it.url);
                content.authority.push_str(mark);
                it.content = Some(content);
            })
        };
        let blob = format!("http://h/v2/a/blobs/{digest}");
        assert!(named(&blob, ""));
        assert!(!named(&blob, "@host-1"));
        assert!(!named(&format!("{blob}?ns=b"), ""));
        assert!(!named(&format!("http://h/v2/a/manifests/{digest}"), ""));
    }

    #[test]
    fn owners_and_selecting_headers_separate_tasks() {
        let ours = request("http://h/f", &[("Authorization", "Bearer x")]);
        let owner = CredentialHash::of(&ours, KEY);
        assert_ne!(task_of(&ours, Some(owner)), task_of(&ours, None));
        assert_ne!(
            task_of(&request("http://h/f", &[("accept", "a")]), None),
            task_of(&ours, None)
        );
    }
}
