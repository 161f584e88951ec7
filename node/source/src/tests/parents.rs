//! Reads through a scripted parent.

use dfnode_base::metrics::Metrics;
use dfnode_gossip::PeerId;

use super::*;
use crate::parent::protocol::etag_of;
use crate::parent::{ParentConfig, Parents};

const LENGTH: usize = 1 << 20;
const V1: &str = "\"v1\"";

/// A node with parents, and a source of one file.
struct Child {
    origin: Server,
    source: Source,
    parents: Arc<Parents>,
    metrics: Metrics,
    folder: tempfile::TempDir,
}

impl Child {
    async fn of(parents: &[&Server]) -> Self {
        let origin = Server::start(|request| good(request, &content(LENGTH), V1)).await;
        Self::with_origin(origin, parents)
    }

    fn with_origin(origin: Server, parents: &[&Server]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("token"), "dummy\n").unwrap();
        let urls = parents
            .iter()
            .map(|it| it.url("").as_str().parse().unwrap());
        let config = ParentConfig::new(urls.collect(), folder.path().join("token")).unwrap();
        let source = Source::new(&SourceConfig::default()).unwrap();
        let (me, metrics) = (PeerId::from_bytes([1; 32]), Metrics::new());
        Self {
            origin,
            parents: Arc::new(source.parents(&config, me, metrics.clone())),
            source,
            metrics,
            folder,
        }
    }

    async fn send(&self, request: SourceRequest) -> Outcome {
        let request = ReadRequest::from(request).with_parents(Some(&self.parents), || true);
        collect(self.source.fetch(request)).await
    }

    /// Reads the whole file, and checks its bytes.
    async fn read(&self, extent: Extent) {
        let outcome = self.send(request(self.origin.url("/f"), extent)).await;
        assert_eq!(outcome.end, Some(Ok(LENGTH as u64)));
        assert!(outcome.bytes == content(LENGTH));
    }

    /// The ranges that the source was asked for.
    fn ranges(&self) -> Vec<String> {
        let range = |head: String| {
            let (_, rest) = head.split_once("range: bytes=").unwrap();
            rest.lines().next().unwrap().to_owned()
        };
        self.origin.asked().into_iter().map(range).collect()
    }

    #[track_caller]
    fn assert_bypasses(&self, reason: &str, count: usize) {
        let page = self.metrics.render();
        let line = format!("parent_bypasses_total{{reason=\"{reason}\"}} {count}\n");
        assert!(page.contains(&line), "{page}");
    }
}

fn all_blocks() -> Extent {
    let meta = meta(LENGTH as u64, V1, true);
    let run = 0..meta.layout.blocks().unwrap();
    Extent::Blocks { meta, run }
}

/// Responds like a parent to which the source gave `bytes` with `etag`.
fn supply(request: &str, bytes: &[u8], etag: &str) -> Vec<Step> {
    if !request.contains("&url=") {
        return vec![Step::Send(head(204, &[]))];
    }
    let version = meta(bytes.len() as u64, etag, true).version;
    good(request, bytes, &etag_of(version))
}

async fn good_parent() -> Server {
    Server::start(|request| supply(request, &content(LENGTH), V1)).await
}

/// Withholds the last 1000 bytes of a good response.
fn short(request: &str, then: Step) -> Vec<Step> {
    let mut steps = supply(request, &content(LENGTH), V1);
    if let Some(Step::Send(bytes)) = steps.first_mut() {
        bytes.truncate(bytes.len() - 1000);
    }
    steps.push(then);
    steps
}

#[tokio::test]
async fn the_source_gives_one_byte_per_read() {
    let parent = good_parent().await;
    let child = Child::of(&[&parent]).await;
    child.read(Extent::Probe).await;
    child.read(all_blocks()).await;
    assert_eq!(child.ranges(), ["0-0", "0-0"]);
}

#[tokio::test]
async fn nothing_of_the_caller_crosses() {
    let parent = good_parent().await;
    let child = Child::of(&[&parent]).await;
    let url = format!("http://hidden:hidden@{}/f#hidden", child.origin.addr);
    let mut asked = request(url.parse().unwrap(), Extent::Probe);
    for name in ["Cookie", "X-Unknown", "User-Agent"] {
        asked.headers.push((name.to_owned(), "hidden".to_owned()));
    }
    assert!(child.send(asked).await.bytes == content(LENGTH));
    assert!(child.origin.asked()[0].contains("cookie: hidden"));
    let [crossed] = &parent.asked()[..] else {
        panic!("one request")
    };
    assert!(!crossed.contains("hidden"), "{crossed}");
    assert_eq!(crossed.matches("authorization").count(), 1);
    assert!(crossed.contains("authorization: Bearer dummy\r\n"));
}

#[tokio::test]
async fn a_parent_authorizes_nobody() {
    let parent = good_parent().await;
    let child = Child::with_origin(Server::start(|_| status(403, &[])).await, &[&parent]);
    for extent in [Extent::Probe, all_blocks()] {
        let outcome = child.send(request(child.origin.url("/f"), extent)).await;
        assert_eq!(*outcome.failure(), SourceFailure::Refused { status: 403 });
        assert!(outcome.head.is_none() && parent.asked().is_empty());
    }
}

#[tokio::test]
async fn another_version_is_not_taken() {
    let parent = Server::start(|request| supply(request, &vec![7; LENGTH], "\"v0\"")).await;
    let child = Child::of(&[&parent]).await;
    child.read(Extent::Probe).await;
    child.assert_bypasses("version", 1);
}

#[tokio::test]
async fn a_stale_parent_is_asked_to_validate() {
    let parent = Server::start(|request| {
        if request.contains("cache-control: no-cache") {
            return supply(request, &content(LENGTH), V1);
        }
        supply(request, &vec![7; LENGTH], "\"v0\"")
    })
    .await;
    let child = Child::of(&[&parent]).await;
    child.read(Extent::Probe).await;
    assert_eq!(child.ranges(), ["0-0"]);
}

#[tokio::test]
async fn responses_for_one_caller_do_not_cross() {
    let parent = good_parent().await;
    let dated =
        "Last-Modified: Sun, 06 Nov 1994 08:49:37 GMT\r\nDate: Mon, 07 Nov 1994 08:49:37 GMT";
    for (name, told) in [
        ("User-Agent", "ETag: \"v1\"\r\nVary: User-Agent"),
        ("Cookie", dated),
    ] {
        let origin = Server::start(move |request| {
            if request.contains("bytes=0-0") {
                return answer(206, &[told, "Content-Range: bytes 0-0/3"], b"a");
            }
            answer(206, &[told, "Content-Range: bytes 0-2/3"], b"abc")
        });
        let child = Child::with_origin(origin.await, &[&parent]);
        let mut asked = request(child.origin.url("/f"), Extent::Probe);
        asked.headers.push((name.to_owned(), "mine".to_owned()));
        let probed = child.send(asked.clone()).await;
        let meta = Meta::of(probed.head(), [0; 32]).unwrap();
        asked.extent = Extent::Blocks { meta, run: 0..1 };
        assert_eq!([probed.bytes, child.send(asked).await.bytes], [b"abc"; 2]);
        assert!(parent.asked().is_empty(), "{name}");
        child.assert_bypasses("unfit-response", 2);
    }
}

#[tokio::test]
async fn a_refused_file_is_asked_for_once() {
    let parent = Server::start(|_| status(403, &["Dfnode-Refusal: unlisted"])).await;
    let child = Child::of(&[&parent, &parent]).await;
    child.read(Extent::Probe).await;
    child.read(all_blocks()).await;
    assert_eq!(child.ranges(), ["0-0", "1-1048575", "0-1048575"]);
    assert_eq!(parent.asked().len(), 1);
    child.assert_bypasses("unlisted", 2);
    assert_eq!(child.parents.warnings(), []);
}

#[tokio::test]
async fn a_broken_response_continues_elsewhere() {
    let dying = Server::start(|request| short(request, Step::Close)).await;
    let child = Child::of(&[&dying, &good_parent().await]).await;
    child.read(all_blocks()).await;
    assert_eq!(child.ranges(), ["0-0"]);

    let child = Child::of(&[&dying]).await;
    child.read(all_blocks()).await;
    child.read(all_blocks()).await;
    assert_eq!(child.ranges(), ["0-0", "1047576-1048575", "0-1048575"]);
    child.assert_bypasses("away", 2);
}

#[tokio::test]
async fn a_silent_parent_is_waited_for_once() {
    let forever = || Step::Wait(Duration::from_hours(1));
    let frozen = Server::start(move |_| vec![forever()]).await;
    let child = Child::of(&[&frozen]).await;
    child.read(Extent::Probe).await;
    child.read(all_blocks()).await;
    assert_eq!(frozen.asked().len(), 1);
    assert!(child.parents.warnings()[0].problem.contains("not respond"));
}

#[tokio::test]
async fn an_interrupted_response_is_requested_again() {
    for then in [Step::Close, Step::Wait(Duration::from_hours(1))] {
        let parent = Server::start(move |request| {
            if request.contains("range: bytes=1-") {
                return short(request, then.clone());
            }
            supply(request, &content(LENGTH), V1)
        })
        .await;
        let child = Child::of(&[&parent]).await;
        child.read(all_blocks()).await;
        assert_eq!(child.ranges(), ["0-0"]);
    }
}

#[tokio::test]
async fn a_new_token_needs_no_restart() {
    let parent = Server::start(|request| {
        if request.contains("bearer new") {
            return supply(request, &content(LENGTH), V1);
        }
        status(401, &[])
    })
    .await;
    let child = Child::of(&[&parent]).await;
    child.read(Extent::Probe).await;
    child.assert_bypasses("token", 1);
    assert!(child.parents.warnings()[0].problem.contains("token"));

    std::fs::write(child.folder.path().join("token"), "new").unwrap();
    let parents = Arc::clone(&child.parents);
    tokio::spawn(async move { parents.keep_checking().await });
    let recovers = async {
        while !child.parents.warnings().is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let recovered = tokio::time::timeout(Duration::from_mins(1), recovers).await;
    recovered.expect("the check succeeds");
    child.read(all_blocks()).await;
    assert_eq!(child.ranges().last().unwrap(), "0-0");
}
