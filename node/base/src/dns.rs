//! DNS lookups through the system resolver.
//!
//! The resolver waits seconds before it tries the next name server (resolv.conf(5)), so lookups have their own timeout,
//! separate from the connect timeout.
//!
//! The lookup of a source may take minutes, because glibc tries each further server only after five seconds.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use tokio::time::{Instant, timeout};

const RESOLVER_SETTINGS: &str = "/etc/resolv.conf";
/// The resolver's defaults for `timeout` (seconds) and `attempts`.
const DEFAULT_TIMEOUT: u32 = 5;
const DEFAULT_ATTEMPTS: u32 = 2;
/// The resolver's upper bounds for those options.
const MAX_TIMEOUT: u32 = 30;
const MAX_ATTEMPTS: u32 = 5;
/// Bounds on the lookup timeout, regardless of the resolver's settings.
const SHORTEST_LIMIT: Duration = Duration::from_secs(5);
const LONGEST_LIMIT: Duration = Duration::from_secs(30);

/// Maximum number of addresses used per name.
const MAX_ADDRESSES: usize = 256;
/// Maximum number of pending or cached lookups.
const MAX_NAMES: usize = 1024;
/// Lookups that take at least this long are cached. Faster ones are not, so that DNS changes apply immediately.
const SLOW: Duration = Duration::from_secs(1);
/// How long a slow lookup is cached.
const CACHE_TTL: Duration = Duration::from_secs(30);

/// Returns the lookup timeout implied by the system resolver's settings.
pub fn time_limit() -> Duration {
    let settings = fs::read_to_string(RESOLVER_SETTINGS).unwrap_or_default();
    limit_of(&settings)
}

/// Returns the time that the resolver needs for all attempts on all search domains in `settings`.
fn limit_of(settings: &str) -> Duration {
    let (mut seconds, mut attempts, mut domains) = (DEFAULT_TIMEOUT, DEFAULT_ATTEMPTS, 0);
    for line in settings.lines() {
        let mut words = line.split_whitespace();
        match words.next() {
            Some("options") => {
                for option in words {
                    let number = |name| option.strip_prefix(name)?.parse::<u32>().ok();
                    if let Some(value) = number("timeout:") {
                        seconds = value.clamp(1, MAX_TIMEOUT);
                    }
                    if let Some(value) = number("attempts:") {
                        attempts = value.clamp(1, MAX_ATTEMPTS);
                    }
                }
            }
            Some("search") => domains = u32::try_from(words.count()).unwrap_or(u32::MAX),
            Some(_) | None => {}
        }
    }
    let names = domains.saturating_add(1);
    let limit = seconds.saturating_mul(attempts).saturating_mul(names);
    Duration::from_secs(limit.into()).clamp(SHORTEST_LIMIT, LONGEST_LIMIT)
}

/// Why a lookup failed. The message is shown to users.
#[derive(Debug, Clone, thiserror::Error)]
pub enum LookupError {
    /// The resolver returned an error.
    #[error("{0}")]
    Failed(String),
    /// The lookup timed out.
    #[error("no name server answered within {0:?}")]
    Silent(Duration),
}

/// Resolved addresses, all with port 0.
type Addresses = Arc<[SocketAddr]>;
type Lookup = Shared<BoxFuture<'static, Result<Addresses, LookupError>>>;

/// Resolves names. Concurrent callers share one lookup per name, and slow lookups are cached briefly.
#[derive(Debug, Default, Clone)]
pub struct Names {
    lookups: Arc<Mutex<BTreeMap<String, (Instant, Lookup)>>>,
}

impl Names {
    /// Resolves `host`, which may be an IP address. A lookup that exceeds `limit` keeps running for later callers.
    ///
    /// # Errors
    /// See [`LookupError`].
    pub async fn find(&self, host: &str, limit: Duration) -> Result<Addresses, LookupError> {
        if let Ok(address) = host.parse::<IpAddr>() {
            return Ok([SocketAddr::new(address, 0)].into());
        }
        let found = timeout(limit, self.look_up(host)).await;
        found.unwrap_or(Err(LookupError::Silent(limit)))
    }

    /// Drops the cached result for `host`. Call this when its addresses are unreachable.
    pub fn forget(&self, host: &str) {
        self.lock().remove(host);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, (Instant, Lookup)>> {
        self.lookups.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn look_up(&self, host: &str) -> Lookup {
        let mut lookups = self.lock();
        lookups.retain(|_, (since, lookup)| lookup.peek().is_none() || since.elapsed() < CACHE_TTL);
        if let Some((_, lookup)) = lookups.get(host) {
            return lookup.clone();
        }
        let (names, name) = (self.clone(), host.to_owned());
        let work = tokio::spawn(async move {
            let since = Instant::now();
            let found = resolve(&name).await;
            if found.is_err() || since.elapsed() < SLOW {
                names.forget(&name);
            } else if let Some((cached, _)) = names.lock().get_mut(&name) {
                *cached = Instant::now();
            }
            found
        });
        let lookup = work
            .map(|done| done.unwrap_or_else(|error| Err(LookupError::Failed(error.to_string()))))
            .boxed()
            .shared();
        if lookups.len() < MAX_NAMES {
            lookups.insert(host.to_owned(), (Instant::now(), lookup.clone()));
        }
        lookup
    }
}

async fn resolve(name: &str) -> Result<Addresses, LookupError> {
    let found = crate::simulated::resolve(name).await;
    let found = found.map_err(|error| LookupError::Failed(error.to_string()))?;
    Ok(found.into_iter().take(MAX_ADDRESSES).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_covers_what_the_resolver_does() {
        let seconds = |settings| limit_of(settings).as_secs();
        assert_eq!(seconds(""), 10);
        assert_eq!(seconds("nameserver 10.0.0.1\nnameserver 10.0.0.2\n"), 10);
        assert_eq!(seconds("options timeout:2 attempts:3\n"), 6);
        assert_eq!(seconds("options ndots:5 timeout:1 attempts:1\n"), 5);
        assert_eq!(seconds("search example\noptions timeout:3\n"), 12);
        assert_eq!(seconds("search a b c\noptions timeout:99999999\n"), 30);
        assert_eq!(seconds("options timeout:x attempts:\nsearch"), 10);
    }

    #[tokio::test]
    async fn literals_and_fast_lookups_are_not_cached() {
        let names = Names::default();
        let limit = Duration::from_secs(30);
        let found = names.find("10.0.0.1", limit).await.unwrap();
        assert_eq!(found[..], ["10.0.0.1:0".parse().unwrap()]);
        let found = names.find("localhost", limit).await.unwrap();
        assert!(found.iter().all(|address| address.ip().is_loopback()));
        assert!(names.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn slow_lookups_are_cached_briefly() {
        let names = Names::default();
        let known: Addresses = ["10.0.0.1:0".parse().unwrap()].into();
        let answer = Arc::clone(&known);
        let lookup = async move {
            tokio::time::sleep(Duration::from_secs(6)).await;
            Ok(answer)
        };
        let lookup = lookup.boxed().shared();
        names
            .lock()
            .insert("localhost".to_owned(), (Instant::now(), lookup));
        let limit = Duration::from_secs(5);
        let early = names.find("localhost", limit).await;
        assert!(matches!(early, Err(LookupError::Silent(_))), "{early:?}");
        for _ in 0..2 {
            assert_eq!(names.find("localhost", limit).await.unwrap(), known);
        }
        tokio::time::advance(CACHE_TTL).await;
        assert_ne!(names.find("localhost", limit).await.unwrap(), known);
    }
}
