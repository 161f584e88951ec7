//! Private content reaches only callers that the source authorizes.

use std::time::Duration;

use dfnode_node::cluster_key::{ClusterKeys, Token};
use dfnode_node::control::{Client, SOCKET_NAME};
use dfnode_node::get::{
    Auth, Caller, Fetch, GetError, GetEvent, GetRequest, RemoveError, RemoveRequest, SourcePolicy,
    TaskName,
};
use dfnode_tests::servers::counting::{Origin, Resource, noise};

use crate::fixture::{Cluster, ME, collect, eventually, get, get_as};

fn with_token(origin: &Origin, token: &str) -> GetRequest {
    let mut request = GetRequest::new(origin.url("/secret"));
    request
        .headers
        .push(("Authorization".to_owned(), token.to_owned()));
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn unauthorized_callers_never_get_cached_private_files() {
    let file = noise(1_000_000, 40);
    let origin =
        Origin::start(&[("/secret", Resource::file(&file).only_for("Bearer right"))]).await;
    let cluster = Cluster::start(2).await;
    assert_eq!(
        get(&cluster.node(0), with_token(&origin, "Bearer right"))
            .await
            .unwrap()
            .bytes,
        file
    );
    for node in 0..2 {
        let refused = cluster.get(node, origin.url("/secret")).await.unwrap_err();
        assert_eq!(
            refused,
            GetError::SourceRefused { status: 401 },
            "node {node}"
        );
        let refused = get(&cluster.node(node), with_token(&origin, "Bearer wrong"))
            .await
            .unwrap_err();
        assert_eq!(
            refused,
            GetError::SourceRefused { status: 401 },
            "node {node}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn authorized_callers_share_one_copy() {
    let file = noise(1_000_000, 41);
    let resource = Resource::file(&file)
        .only_for("Bearer one")
        .only_for("Bearer two");
    let origin = Origin::start(&[("/secret", resource)]).await;
    let cluster = Cluster::start(2).await;
    assert_eq!(
        get(&cluster.node(0), with_token(&origin, "Bearer one"))
            .await
            .unwrap()
            .bytes,
        file
    );
    assert_eq!(
        get(&cluster.node(1), with_token(&origin, "Bearer two"))
            .await
            .unwrap()
            .bytes,
        file
    );
    assert_eq!(
        get(&cluster.node(0), with_token(&origin, "Bearer two"))
            .await
            .unwrap()
            .bytes,
        file
    );
    assert_eq!(origin.body_bytes(), file.len() as u64);
}

#[tokio::test(flavor = "multi_thread")]
async fn private_responses_without_validators_are_not_shared() {
    let (ones, twos) = (noise(300_000, 49), noise(300_000, 50));
    let resource = Resource::stream(&ones)
        .but_for("Bearer two", &twos)
        .slowly(300_000);
    let origin = Origin::start(&[("/secret", resource)]).await;
    let cluster = Cluster::start(2).await;
    let [one, two] = ["Bearer one", "Bearer two"].map(|token| with_token(&origin, token));
    for other in 0..2 {
        let (node, beside) = (cluster.node(0), cluster.node(other));
        let later = async {
            tokio::time::sleep(Duration::from_millis(500)).await;
            get(&beside, two.clone()).await
        };
        let (first, second) = tokio::join!(get(&node, one.clone()), later);
        assert!(first.unwrap().bytes == ones, "beside node {other}");
        assert!(second.unwrap().bytes == twos, "on node {other}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn credentialed_callers_get_their_own_response() {
    let (login, secret) = (noise(50_000, 54), noise(50_000, 55));
    for (path, resource) in [
        ("/secret", Resource::stream(&login)),
        ("/secret", Resource::file(&login).without_etag()),
    ] {
        let resource = resource.but_for("Bearer two", &secret);
        let origin = Origin::start(&[(path, resource)]).await;
        let cluster = Cluster::start(2).await;
        assert!(cluster.get(0, origin.url(path)).await.unwrap().bytes == login);
        for node in 0..2 {
            let got = get(&cluster.node(node), with_token(&origin, "Bearer two")).await;
            assert!(got.unwrap().bytes == secret, "on node {node}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_callers_refusal_does_not_end_anothers_download() {
    let file = noise(1_000_000, 42);
    let origin =
        Origin::start(&[("/secret", Resource::file(&file).only_for("Bearer right"))]).await;
    let cluster = Cluster::start(1).await;
    let node = cluster.node(0);
    let (wrong, right) = tokio::join!(
        get(&node, GetRequest::new(origin.url("/secret"))),
        get(&node, with_token(&origin, "Bearer right")),
    );
    assert_eq!(wrong.unwrap_err(), GetError::SourceRefused { status: 401 });
    assert_eq!(right.unwrap().bytes, file);
    assert!(origin.refusals() > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_another_key_cannot_join() {
    let file = noise(300_000, 43);
    let origin = Origin::start(&[("/file", Resource::file(&file))]).await;
    let mut cluster = Cluster::start(2).await;
    let stranger = cluster
        .add_with(|config| config.keys = ClusterKeys::new(Token::generate()))
        .await;
    cluster.get(0, origin.url("/file")).await.unwrap();
    let got = cluster.get(stranger, origin.url("/file")).await.unwrap();
    assert_eq!(got.bytes, file);
    assert_eq!(got.summary.from_peers, 0);
    assert_eq!(cluster.node(stranger).status().await.peers, 0);
    assert_eq!(cluster.node(0).status().await.peers, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn valid_credentials_work_right_after_invalid_ones() {
    let file = noise(200_000, 44);
    let origin =
        Origin::start(&[("/secret", Resource::file(&file).only_for("Bearer right"))]).await;
    let cluster = Cluster::start(2).await;
    for node in 0..2 {
        let refused = get(&cluster.node(node), with_token(&origin, "Bearer wrong"))
            .await
            .unwrap_err();
        assert_eq!(refused, GetError::SourceRefused { status: 401 });
        let got = get(&cluster.node(node), with_token(&origin, "Bearer right"))
            .await
            .unwrap();
        assert_eq!(got.bytes, file, "node {node}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_custom_host_header_is_refused() {
    let origin = Origin::start(&[("/file", Resource::file(&noise(1000, 45)))]).await;
    let cluster = Cluster::start(1).await;
    for source in [SourcePolicy::Auto, SourcePolicy::Only] {
        let mut request = GetRequest::new(origin.url("/file"));
        request.source = source;
        let host = ("hOST".to_owned(), "attacker.example".to_owned());
        request.headers.push(host);
        let refused = get(&cluster.node(0), request).await.unwrap_err();
        assert!(matches!(refused, GetError::Usage { .. }), "{refused}");
    }
    assert_eq!(origin.requests(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_access_stays_revoked_during_source_outages() {
    let file = noise(200_000, 46);
    let resource = Resource::file(&file).only_for("Bearer one");
    let origin = Origin::start(&[("/secret", resource)]).await;
    let cluster = Cluster::start(1).await;
    let node = cluster.node(0);
    let got = get(&node, with_token(&origin, "Bearer one")).await.unwrap();
    assert_eq!(got.bytes, file);
    origin.put("/secret", Resource::file(&file).only_for("Bearer two"));
    let mut anew = with_token(&origin, "Bearer one");
    anew.max_age = Some(Duration::ZERO);
    let refused = get(&node, anew).await.unwrap_err();
    assert_eq!(refused, GetError::SourceRefused { status: 401 });
    origin.die();
    let down = get(&node, with_token(&origin, "Bearer one")).await;
    assert!(down.is_err(), "a right that was revoked");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_owners_and_root_remove_private_files() {
    let file = noise(1000, 47);
    let resource = Resource::file(&file).only_for("Bearer one");
    let open = Resource::file(&file);
    let origin = Origin::start(&[("/secret", resource), ("/open", open)]).await;
    let cluster = Cluster::start(1).await;
    let node = cluster.node(0);
    let remove = async |uid: u32, path: &str| {
        let request = RemoveRequest {
            what: TaskName::Url {
                url: origin.url(path),
                filter: Vec::new(),
                tag: String::new(),
            },
            cluster: false,
        };
        let outcome = async || node.remove(Caller { uid }, request.clone()).await;
        // The download that has just ended may not have left yet.
        eventually("nobody uses it", async || {
            !matches!(outcome().await, Err(RemoveError::InUse))
        })
        .await;
        node.tasks().await.is_empty()
    };
    for (uid, is_theirs) in [(ME.uid + 1, false), (0, true), (ME.uid, true)] {
        get(&node, with_token(&origin, "Bearer one")).await.unwrap();
        assert_eq!(remove(uid, "/secret").await, is_theirs, "user {uid}");
    }
    cluster.get(0, origin.url("/open")).await.unwrap();
    assert!(remove(ME.uid + 1, "/open").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn authorized_users_own_a_private_file() {
    let file = noise(1000, 48);
    let resource = Resource::file(&file)
        .only_for("Bearer one")
        .only_for("Bearer two");
    let origin = Origin::start(&[("/secret", resource)]).await;
    let cluster = Cluster::start(1).await;
    let node = cluster.node(0);
    let [first, second, refused] = [1001, 1002, 1003].map(|uid| Caller { uid });
    let ask = async |caller, token| get_as(caller, &node, with_token(&origin, token)).await;
    ask(refused, "Bearer wrong").await.unwrap_err();
    ask(first, "Bearer one").await.unwrap();
    ask(second, "Bearer two").await.unwrap();
    ask(refused, "Bearer wrong").await.unwrap_err();
    let tasks = node.tasks().await;
    let [task] = &tasks[..] else {
        panic!("one task, not {tasks:?}")
    };
    assert_eq!(task.owners, Some(vec![first.uid, second.uid]));
}

#[tokio::test(flavor = "multi_thread")]
async fn one_request_both_authorizes_and_validates() {
    let file = noise(1000, 56);
    let tokens = ["Bearer a", "Bearer b", "Bearer c", "Bearer d", "Bearer e"];
    let resource = Resource::file(&file).only_for("Bearer one");
    let resource = tokens.into_iter().fold(resource, Resource::only_for);
    let origin = Origin::start(&[("/secret", resource)]).await;
    let cluster = Cluster::start(2).await;
    // On the coordinator the validation lease precedes the authorization request; on the other node it follows it.
    for index in 0..2 {
        let node = cluster.node(index);
        get(&node, with_token(&origin, "Bearer one")).await.unwrap();
        let mut costs = Vec::new();
        for token in tokens {
            eventually("the caller has left", async || {
                node.status().await.downloads == 0
            })
            .await;
            let before = origin.requests();
            let mut request = with_token(&origin, token);
            request.max_age = Some(Duration::ZERO);
            assert_eq!(get(&node, request).await.unwrap().bytes, file);
            costs.push(origin.requests() - before);
        }
        // A caller that meets the coordinator's last reply to the previous one costs a second request.
        assert_eq!(costs.iter().min(), Some(&1), "node {index}: {costs:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_authorization_ends_with_its_version() {
    let (old, new) = (noise(6_000_000, 72), noise(100_000, 73));
    let origin = Origin::start(&[("/secret", Resource::file(&old).slowly(1_000_000))]).await;
    let cluster = Cluster::start(1).await;
    let node = cluster.node(0);
    let mut revoked = node
        .get(ME, with_token(&origin, "Bearer old"))
        .await
        .unwrap();
    revoked.next().await.unwrap().unwrap();
    let mut entitled = node
        .get(ME, with_token(&origin, "Bearer new"))
        .await
        .unwrap();
    entitled.next().await.unwrap().unwrap();
    // The request for the second piece finds the new version.
    origin.put("/secret", Resource::file(&new).only_for("Bearer new"));
    let error = loop {
        match revoked.next().await.unwrap() {
            Ok(GetEvent::Started(started)) => assert_ne!(started.length, Some(new.len() as u64)),
            Ok(_) => {}
            Err(error) => break error,
        }
    };
    assert!(matches!(error, GetError::SourceRefused { .. }), "{error}");
    while !matches!(entitled.next().await.unwrap().unwrap(), GetEvent::Restarted) {}
    assert!(collect(entitled).await.unwrap().bytes == new);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_proxys_check_is_not_repeated() {
    let file = noise(100_000, 74);
    let origin =
        Origin::start(&[("/secret", Resource::file(&file).only_for("Bearer right"))]).await;
    let cluster = Cluster::start(2).await;
    let mut request = with_token(&origin, "Bearer right");
    get(&cluster.node(0), request.clone()).await.unwrap();
    let version = cluster.node(0).tasks().await[0].version.unwrap();
    let before = origin.requests();
    request.seen = Some((version, tokio::time::Instant::now()));
    assert!(get(&cluster.node(1), request).await.unwrap().bytes == file);
    assert_eq!(origin.requests(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_typed_credential_keeps_its_file_private() {
    let file = noise(100_000, 46);
    let resource = Resource::file(&file).only_for("Basic bWU6cmlnaHQ=");
    let origin = Origin::start(&[("/secret", resource)]).await;
    let cluster = Cluster::start_with(1, |_, config| config.control = true).await;
    let login = |password: &str| {
        let (user, password) = ("me".to_owned(), password.to_owned());
        Fetch::new(origin.url("/secret")).with_auth(Auth::Basic { user, password })
    };
    let client = Client::connect(&cluster.config(0).data.join(SOCKET_NAME)).await;
    let mut download = client.unwrap().fetch(login("right")).await.unwrap();
    while let Some(event) = download.next().await {
        event.unwrap();
    }
    let node = cluster.node(0);
    let fetch = async |request| collect(node.fetch(ME, request).await.unwrap()).await;
    for stranger in [Fetch::new(origin.url("/secret")), login("wrong")] {
        let refused = fetch(stranger).await.unwrap_err();
        assert_eq!(refused, GetError::SourceRefused { status: 401 });
    }
    let got = fetch(login("right")).await.unwrap();
    assert_eq!((got.bytes, got.summary.from_source), (file, 0));
}
