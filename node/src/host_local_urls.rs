//! Host-local URLs, such as `localhost`, which mean a different server on each host.
//!
//! Their tasks carry a host marker, so that only nodes on the same host share them.

use std::collections::BTreeMap;
use std::time::Duration;

use dfnode_api::get::{GetRequest, TaskName};
use dfnode_base::ambient;
use dfnode_base::host_local_addresses::{is_host_local, is_name_of_host};
use dfnode_source::{Source, served_at};
use parking_lot::Mutex;
use tokio::time::Instant;
use url::{Host, Url};

/// The DNS timeout. A name that has never resolved in time is treated as global.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a lookup result is cached.
const LOOKUP_TTL: Duration = Duration::from_mins(1);
/// The prefix of a host marker.
const MARK_PREFIX: &str = "host-";
const MARK_DIGITS: usize = 32;
/// The capacity of the lookup cache.
const MAX_NAMES: usize = 1024;

/// Distinguishes host-local URLs from global ones.
#[derive(Debug)]
pub(crate) struct HostLocalClassifier {
    source: Source,
    /// This host's marker.
    mark: String,
    /// Whether each name is host-local, and when it was resolved.
    known: Mutex<BTreeMap<String, (bool, Instant)>>,
}

impl HostLocalClassifier {
    pub(crate) fn new(source: Source) -> Self {
        Self {
            source,
            mark: mark(),
            known: Mutex::default(),
        }
    }

    /// Scopes a request to this host if its URL is host-local.
    pub(crate) async fn localise(&self, request: &mut GetRequest) {
        if !self.is_here(&request.url).await {
            return;
        }
        match &mut request.content {
            // The digest identifies the same bytes everywhere; only the authority is host-local.
            Some(content) => content.authority = format!("{}@{}", content.authority, self.mark),
            None => request.tag = self.tag(&request.tag),
        }
    }

    /// Scopes a task name to this host if its URL is host-local.
    pub(crate) async fn localise_name(&self, name: &mut TaskName) {
        if let TaskName::Url { url, tag, .. } = name
            && self.is_here(url).await
        {
            *tag = self.tag(tag);
        }
    }

    /// Whether any of `urls` is host-local.
    pub(crate) async fn is_any_here(&self, urls: &[Url]) -> bool {
        for url in urls {
            if self.is_here(url).await {
                return true;
            }
        }
        false
    }

    /// Adds this host's marker to a tag.
    pub(crate) fn tag(&self, tag: &str) -> String {
        format!("{}/{tag}", self.mark)
    }

    async fn is_here(&self, url: &Url) -> bool {
        let url = &served_at(url);
        match url.host() {
            None => false,
            Some(_) if dfnode_source::share::is_share(url) => false,
            Some(Host::Ipv4(ip)) => is_host_local(&[ip.into()]),
            Some(Host::Ipv6(ip)) => is_host_local(&[ip.into()]),
            Some(Host::Domain(name)) => {
                is_name_of_host(name) || self.resolves_host_local(name, url).await
            }
        }
    }

    #[dfnode_base::compiled_once]
    async fn resolves_host_local(&self, name: &str, url: &Url) -> bool {
        let before = self.known.lock().get(name).copied();
        if let Some((is_here, since)) = before
            && since.elapsed() < LOOKUP_TTL
        {
            return is_here;
        }
        let found = self.source.addresses(url, LOOKUP_TIMEOUT).await;
        let is_here = match (found, before) {
            (Some(found), _) => is_host_local(&found),
            // If the lookup fails, keep the previous result.
            (None, before) => before.is_some_and(|(is_here, _)| is_here),
        };
        let mut known = self.known.lock();
        if known.len() >= MAX_NAMES {
            known.retain(|_, (_, since)| since.elapsed() < LOOKUP_TTL);
        }
        if known.len() < MAX_NAMES || known.contains_key(name) {
            known.insert(name.to_owned(), (is_here, Instant::now()));
        }
        is_here
    }
}

/// Whether the authority of some content is host-local.
pub(crate) fn has_host_marker(authority: &str) -> bool {
    let marker = authority.rsplit_once('@');
    marker.is_some_and(|(_, marker)| marker.starts_with(MARK_PREFIX))
}

/// Strips the host marker from a tag. Returns `None` if there is no marker.
pub(crate) fn strip_host_marker(tag: &str) -> Option<&str> {
    let (mark, tag) = tag.strip_prefix(MARK_PREFIX)?.split_once('/')?;
    let is_mark = mark.len() == MARK_DIGITS && mark.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_mark.then_some(tag)
}

/// Returns the host marker, which is the same for all processes in this network namespace until reboot.
fn mark() -> String {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id");
    let network = std::fs::read_link("/proc/self/ns/net");
    let (Ok(boot), Ok(network)) = (boot, network) else {
        // Without `/proc`, each process counts as a separate host.
        return format!(
            "{MARK_PREFIX}{}",
            hex::encode(ambient::random_bytes::<16>())
        );
    };
    let text = format!("{} {}", boot.trim(), network.display());
    let hash = blake3::hash(text.as_bytes()).to_hex();
    format!("{MARK_PREFIX}{}", &hash[..MARK_DIGITS])
}

#[cfg(test)]
mod tests {
    use dfnode_tracker::Digest;

    use super::*;
    use dfnode_api::get::ContentName;
    use dfnode_source::SourceConfig;

    fn here() -> HostLocalClassifier {
        HostLocalClassifier::new(Source::new(&SourceConfig::default()).unwrap())
    }

    async fn tag(here: &HostLocalClassifier, url: &str) -> String {
        let mut request = GetRequest::new(url.parse().unwrap());
        request.tag = "mine".to_owned();
        here.localise(&mut request).await;
        request.tag
    }

    #[tokio::test]
    async fn only_host_local_urls_are_marked() {
        let here = here();
        for url in [
            "http://localhost:9000/report",
            "http://LOCALHOST./report",
            "http://app.localhost/",
            "http://host.docker.internal:8080/",
            "http://127.0.0.1:9000/report",
            "http://127.1/",
            "http://2130706433/",
            "http://0.0.0.0:9000/",
            "http://[::1]:9000/",
            "http://[::ffff:127.0.0.1]/",
            "http://169.254.10.20/latest/user-data",
            "http://[fe80::1]/",
        ] {
            let marked = tag(&here, url).await;
            assert_eq!(marked, here.tag("mine"), "{url}");
            assert_eq!(strip_host_marker(&marked), Some("mine"));
        }
        for url in [
            "http://10.1.2.3/f",
            "http://192.0.2.1/f",
            "http://[2001:db8::1]/",
        ] {
            assert_eq!(tag(&here, url).await, "mine", "{url}");
        }
        assert_eq!(strip_host_marker("host-a/mine"), None);
        assert!(!is_name_of_host("notlocalhost"));
        assert!(!is_name_of_host("localhost.example"));
    }

    #[tokio::test]
    async fn lookup_results_are_cached() {
        let here = here();
        let url: Url = "http://files.example/f".parse().unwrap();
        let note = |is_here| {
            let known = (is_here, Instant::now());
            here.known.lock().insert("files.example".to_owned(), known);
        };
        for is_here in [true, false] {
            note(is_here);
            assert_eq!(here.is_here(&url).await, is_here);
        }
    }

    #[tokio::test]
    async fn only_the_content_authority_is_marked() {
        let here = here();
        let digest = Digest::Sha256([1; 32]);
        let mut request = GetRequest::new("http://localhost:32000/v2/a/blobs/x".parse().unwrap());
        request.content = Some(ContentName::new(digest.clone(), &request.url));
        here.localise(&mut request).await;
        let content = request.content.unwrap();
        assert_eq!(content.digest, digest);
        assert!(content.authority.ends_with(&here.mark));
        assert_eq!(request.tag, "");
    }
}
