//! Remembers which clients reject the proxy's certificates, so that only they are tunnelled.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use dfnode_base::backoff::Backoff;
use parking_lot::Mutex;
use rustls::AlertDescription;
use tokio::time::Instant;

use crate::bypass::Bypass;
use crate::intercept::client_identity::ClientKind;
use crate::intercept::host_trust::HostTrust;
use crate::origin::Authority;

/// Maximum number of pairs of host and client that are remembered. The one with the oldest news is evicted first.
const MAX_CLIENTS: usize = 4096;
/// How long a client is tunnelled at first. It is then tried again, because it may have learnt to trust.
const TUNNEL_TIME: Duration = Duration::from_mins(10);
/// The tunnelling time grows, because each new interception fails one connection of a client that still distrusts.
const TUNNEL_TIMES: Backoff = Backoff::new(TUNNEL_TIME, Duration::from_hours(24));
/// A client that has accepted the certificate before is tunnelled once its consecutive signs of rejection reach this
/// weight. Two programs can look like one client.
const CONVINCING_WEIGHT: u32 = 4;
/// Engines open several connections at once, and close the spare ones within this time of using the first.
const SPARE_TIME: Duration = Duration::from_secs(15);
/// A client that leaves this many connections in a row is repeating a failed request, if it opened the last one after
/// a pause. Programs on libcurl reject a certificate like that, and some give up after the fourth try.
const CONVINCING_TRIES: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How long a missing step is still watched and named after an engine's tunnelling, because its next pull would fail.
pub(crate) const STEP_MEMORY: Duration = Duration::from_hours(1);

/// A sign that a client has rejected a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RejectionSign {
    /// It said so.
    Alert,
    /// A program of this local user said so with the alert of Go, in which all engines are written.
    EngineAlert(u32),
    /// The client closed a connection, which it had opened at this time, without sending a request. Clients also do that
    /// with spare connections.
    Silence(Instant),
}

impl RejectionSign {
    pub(crate) fn of_failed_handshake(
        error: &io::Error,
        opened: Instant,
        user: Option<u32>,
    ) -> Self {
        match error.get_ref().and_then(|error| error.downcast_ref()) {
            Some(rustls::Error::AlertReceived(AlertDescription::BadCertificate)) => {
                user.map_or(Self::Alert, Self::EngineAlert)
            }
            Some(rustls::Error::AlertReceived(alert))
                if *alert != AlertDescription::CloseNotify =>
            {
                Self::Alert
            }
            Some(_) | None => Self::Silence(opened),
        }
    }
}

/// Records whether each client accepts the certificate for each host.
#[derive(Debug, Default)]
pub(crate) struct CertificateRejections(Mutex<Records>);

type Records = BTreeMap<(Authority, ClientKind), RejectionHistory>;

#[derive(Debug, Clone, Copy)]
struct RejectionHistory {
    noted: Instant,
    /// Whether it has ever made a request.
    has_trusted: bool,
    /// The weight of the signs since its last request or tunnelling.
    weight: u32,
    /// How many connections it has opened and left since `noted`, and when it left the first of them.
    tries: Option<(u32, Instant)>,
    /// How long it is tunnelled from `noted` on.
    tunnel_time: Duration,
    earlier_tunnellings: u32,
    /// Its user, if it distrusts and may be an engine.
    engine_user: Option<u32>,
    /// How the host looked at the last review of such an engine.
    trust: Option<HostTrust>,
}

impl RejectionHistory {
    fn new(has_trusted: bool) -> Self {
        Self {
            noted: Instant::now(),
            has_trusted,
            weight: 0,
            tries: None,
            tunnel_time: Duration::ZERO,
            earlier_tunnellings: 0,
            engine_user: None,
            trust: None,
        }
    }

    /// Counts a connection that was left without a request. Returns whether the client is trying again and again.
    fn count_try(&mut self, opened: Instant) -> bool {
        if opened <= self.noted {
            return false;
        }
        let (count, left) = self.tries.get_or_insert_with(|| (0, Instant::now()));
        *count += 1;
        *count >= CONVINCING_TRIES && opened >= *left + RETRY_PAUSE
    }

    fn missing_step(&self) -> Option<Bypass> {
        self.watched_user()
            .and(self.trust)
            .map(HostTrust::missing_step)
    }

    fn watched_user(&self) -> Option<u32> {
        self.engine_user
            .filter(|_| self.noted.elapsed() < self.tunnel_time + STEP_MEMORY)
    }

    fn is_tunnelled(&self) -> bool {
        self.noted.elapsed() < self.tunnel_time
    }
}

impl CertificateRejections {
    /// Why this client's connections to `host` are to be tunnelled, if they are.
    pub(crate) fn reason(&self, host: &Authority, client: ClientKind) -> Option<Bypass> {
        let record = *self.0.lock().get(&(host.clone(), client))?;
        let reason = record.missing_step().unwrap_or(Bypass::Distrust);
        record.is_tunnelled().then_some(reason)
    }

    /// Whether this client is tunnelled, and a change of the host may end that.
    pub(crate) fn may_be_engine(&self, host: &Authority, client: ClientKind) -> bool {
        let records = self.0.lock();
        let record = records.get(&(host.clone(), client));
        record.is_some_and(|it| it.engine_user.is_some() && it.is_tunnelled())
    }

    /// The users of all clients that have lately been such.
    pub(crate) fn users_of_engines(&self) -> BTreeSet<u32> {
        self.0
            .lock()
            .values()
            .filter_map(RejectionHistory::watched_user)
            .collect()
    }

    /// Forgets the engines of `user` that should trust by now.
    pub(crate) fn update(&self, user: u32, now: HostTrust) {
        self.0.lock().retain(|_, record| {
            record.engine_user != Some(user)
                || !record
                    .trust
                    .replace(now)
                    .is_some_and(|before| now.has_mended(before))
        });
    }

    /// What the engines lack to trust the certificate of each host.
    pub(crate) fn missing_steps(&self) -> Vec<(Authority, Bypass)> {
        let records = self.0.lock();
        let steps = records
            .iter()
            .filter_map(|((host, _), it)| Some((host.clone(), it.missing_step()?)));
        steps.collect()
    }

    /// Records that a client has accepted the certificate. Returns whether it was the last one that distrusted it.
    pub(crate) fn note_request(&self, host: &Authority, client: ClientKind) -> bool {
        let mut records = self.0.lock();
        let before = std::mem::replace(
            record_of(&mut records, host, client),
            RejectionHistory::new(true),
        );
        let distrusts = |record: &RejectionHistory| !record.tunnel_time.is_zero();
        distrusts(&before)
            && !records
                .iter()
                .any(|((other, _), it)| other == host && distrusts(it))
    }

    /// Records a sign. Returns whether the client is tunnelled because of it.
    pub(crate) fn note_rejection(
        &self,
        host: &Authority,
        client: ClientKind,
        sign: RejectionSign,
    ) -> bool {
        let mut records = self.0.lock();
        let record = record_of(&mut records, host, client);
        if record.is_tunnelled() {
            return false;
        }
        record.weight += match sign {
            RejectionSign::Alert | RejectionSign::EngineAlert(_) => 2,
            RejectionSign::Silence(opened) if record.count_try(opened) => CONVINCING_WEIGHT,
            RejectionSign::Silence(_)
                if record.has_trusted && record.noted.elapsed() < SPARE_TIME =>
            {
                0
            }
            RejectionSign::Silence(_) => 1,
        };
        if record.has_trusted && record.weight < CONVINCING_WEIGHT {
            return false;
        }
        (record.noted, record.weight, record.tries) = (Instant::now(), 0, None);
        record.tunnel_time = TUNNEL_TIMES.delay(record.earlier_tunnellings);
        if let RejectionSign::EngineAlert(user) = sign {
            (record.engine_user, record.trust) = (Some(user), None);
        }
        record.earlier_tunnellings += u32::from(!record.has_trusted);
        true
    }

    /// The hosts for which a client's tunnelling has just begun, and no other client is intercepted.
    pub(crate) fn recent_hosts(&self) -> BTreeSet<Authority> {
        let records = self.0.lock();
        let recent = records
            .iter()
            .filter(|(_, record)| record.is_tunnelled() && record.noted.elapsed() < TUNNEL_TIME);
        let mut hosts: BTreeSet<_> = recent.map(|((host, _), _)| host.clone()).collect();
        for ((host, _), record) in records.iter() {
            if record.has_trusted && !record.is_tunnelled() {
                hosts.remove(host);
            }
        }
        hosts
    }
}

fn record_of<'a>(
    records: &'a mut Records,
    host: &Authority,
    client: ClientKind,
) -> &'a mut RejectionHistory {
    let key = (host.clone(), client);
    if records.len() >= MAX_CLIENTS && !records.contains_key(&key) {
        let oldest = records.iter().min_by_key(|(_, record)| record.noted);
        if let Some(oldest) = oldest.map(|(key, _)| key.clone()) {
            records.remove(&oldest);
        }
    }
    records
        .entry(key)
        .or_insert_with(|| RejectionHistory::new(false))
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const ENGINE: ClientKind = ClientKind([1; 32]);
    const NPM: ClientKind = ClientKind([2; 32]);

    impl CertificateRejections {
        fn is_known(&self, host: &Authority, client: ClientKind) -> bool {
            self.reason(host, client).is_some()
        }
    }

    fn host() -> Authority {
        Authority::parse("r.example", Some(443)).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_distrusting_client_is_tunnelled_ever_longer() {
        let (distrust, host) = (CertificateRejections::default(), host());
        for times in [1, 2, 4] {
            assert!(distrust.note_rejection(&host, NPM, RejectionSign::Silence(Instant::now())));
            assert!(!distrust.note_rejection(&host, NPM, RejectionSign::Silence(Instant::now())));
            advance((TUNNEL_TIME * times).saturating_sub(Duration::from_secs(1))).await;
            assert!(distrust.is_known(&host, NPM) && !distrust.is_known(&host, ENGINE));
            advance(Duration::from_secs(1)).await;
            assert!(!distrust.is_known(&host, NPM));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn spare_connections_are_no_rejections() {
        let (distrust, host) = (CertificateRejections::default(), host());
        distrust.note_request(&host, ENGINE);
        let leaves =
            |_| distrust.note_rejection(&host, ENGINE, RejectionSign::Silence(Instant::now()));
        assert!(!(0..20).any(leaves));
        advance(SPARE_TIME).await;
        assert!((0..CONVINCING_WEIGHT).any(leaves));
    }

    #[tokio::test(start_paused = true)]
    async fn a_fourth_try_succeeds_beside_a_trusting_twin() {
        let (distrust, host) = (CertificateRejections::default(), host());
        distrust.note_request(&host, NPM);
        for pause in [1, 0, 100] {
            assert!(!distrust.is_known(&host, NPM));
            advance(Duration::from_millis(pause)).await;
            distrust.note_rejection(&host, NPM, RejectionSign::Silence(Instant::now()));
        }
        assert!(distrust.is_known(&host, NPM));
    }

    #[test]
    fn an_installed_authority_frees_only_engines() {
        let (distrust, host, mut trust) = (
            CertificateRejections::default(),
            host(),
            HostTrust::default(),
        );
        distrust.note_rejection(&host, ENGINE, RejectionSign::EngineAlert(0));
        distrust.note_rejection(&host, NPM, RejectionSign::Alert);
        distrust.update(0, trust);
        assert_eq!(distrust.reason(&host, ENGINE), Some(Bypass::NotInstalled));
        trust.is_installed = true;
        distrust.update(0, trust);
        assert!(!distrust.is_known(&host, ENGINE) && distrust.is_known(&host, NPM));
        assert!(!distrust.note_request(&host, ENGINE) && distrust.note_request(&host, NPM));
    }

    #[test]
    fn a_request_outweighs_a_single_rejection() {
        let (distrust, host) = (CertificateRejections::default(), host());
        for _ in 0..3 {
            distrust.note_request(&host, ENGINE);
            assert!(!distrust.note_rejection(&host, ENGINE, RejectionSign::Alert));
        }
        assert!(distrust.note_rejection(&host, ENGINE, RejectionSign::Alert));
        assert_eq!(distrust.recent_hosts(), [host.clone()].into());
        distrust.note_request(&host, NPM);
        assert!(distrust.recent_hosts().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn an_engine_that_stays_away_is_no_longer_watched() {
        let (distrust, host) = (CertificateRejections::default(), host());
        distrust.note_rejection(&host, ENGINE, RejectionSign::EngineAlert(0));
        distrust.update(0, HostTrust::default());
        advance(TUNNEL_TIME).await;
        assert!(!distrust.may_be_engine(&host, ENGINE));
        assert_eq!(distrust.missing_steps().len(), 1);
        advance(STEP_MEMORY).await;
        assert!(distrust.users_of_engines().is_empty() && distrust.missing_steps().is_empty());
    }
}
