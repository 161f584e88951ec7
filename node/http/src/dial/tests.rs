use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;

#[tokio::test(start_paused = true)]
async fn dialing_skips_a_dead_address_at_once() {
    // The clock stands still while a blocking task runs.
    let (_running, ended) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || ended.recv_timeout(Duration::from_mins(1)));
    let began = tokio::time::Instant::now();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let dialer = Dialer::new(DialConfig::default());
    let authority = Authority::parse(&format!("two.example:{port}"), None).unwrap();
    // Nothing listens on the first address.
    let found = ["127.0.0.2:0", "127.0.0.1:0"].map(|address| address.parse().unwrap());
    let stream = dialer.connect(&authority, &found).await.unwrap();
    assert_eq!(stream.peer_addr().unwrap(), listener.local_addr().unwrap());
    let nowhere = dialer.connect(&authority, &found[..1]).await;
    assert!(matches!(nowhere, Err(DialError::Refused(..))));
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test]
async fn an_allowlist_holds_behind_an_upstream_proxy() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let proxy = HttpProxy::new(&url.parse().unwrap()).ok();
    let dialer = Dialer::new(DialConfig {
        routes: Arc::new(Routes::new(proxy.clone(), proxy, Vec::new())),
        ..DialConfig::default()
    });
    let named = ["192.0.2.1", "localhost"].map(|host| host.parse().unwrap());
    let dialer = dialer.confined_to(Arc::new(Allowlist::new(named.into())));
    let trust = TlsTrust::new([]).unwrap();
    for (host, is_allowed) in [
        ("192.0.2.1", true),
        ("192.0.2.2", false),
        ("localhost", false),
    ] {
        let url = format!("http://{host}:{}/", listener.local_addr().unwrap().port());
        let origin = Origin::of_url(&url.parse().unwrap()).unwrap();
        let opened = dialer.dial_origin(&origin, &trust).await;
        let outcome = opened.map(drop).map_err(|error| error.is_forbidden());
        assert_eq!(
            outcome,
            if is_allowed { Ok(()) } else { Err(true) },
            "{host}"
        );
    }
}

#[tokio::test]
async fn upstream_proxy_tunnels_https_and_forwards_http() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let there = listener.local_addr().unwrap();
    let proxy = HttpProxy::new(&format!("http://me:secret@{there}").parse().unwrap()).ok();
    let direct = vec!["127.0.0.1".parse().unwrap()];
    let dialer = Dialer::new(DialConfig {
        routes: Arc::new(Routes::new(proxy.clone(), proxy, direct)),
        ..DialConfig::default()
    });
    let trust = TlsTrust::new([]).unwrap();
    let origin = |text: &str| Origin::of_url(&text.parse().unwrap()).unwrap();

    let plain = dialer
        .dial_origin(&origin("http://a.invalid/"), &trust)
        .await;
    let plain = plain.unwrap();
    let login = plain.forwarding.unwrap().login.unwrap();
    assert_eq!(login, "Basic bWU6c2VjcmV0");
    drop(listener.accept().await.unwrap());

    let served = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut head = vec![0; 1000];
        let count = stream.read(&mut head).await.unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\nX").await.unwrap();
        String::from_utf8(head[..count].to_vec()).unwrap()
    });
    let secure = dialer
        .dial_origin(&origin("https://a.invalid/"), &trust)
        .await;
    let mut secure = secure.unwrap();
    assert!(secure.forwarding.is_none());
    assert_eq!(secure.stream.read_u8().await.unwrap(), b'X');
    let head = served.await.unwrap();
    assert!(
        head.starts_with("CONNECT a.invalid:443 HTTP/1.1\r\n"),
        "{head}"
    );
    assert!(head.contains("Proxy-Authorization: Basic "), "{head}");

    let direct = dialer
        .dial_origin(&origin("http://127.0.0.1:1/"), &trust)
        .await;
    assert!(matches!(direct, Err(DialError::Refused(..))));
}

#[test]
fn address_families_take_turns() {
    let six = (1..=40).map(|last| format!("[2001:db8::{last}]:0"));
    let four = ["192.0.2.1:0", "192.0.2.2:0"].map(str::to_owned);
    let found: Vec<SocketAddr> = six.chain(four).map(|it| it.parse().unwrap()).collect();
    let order = alternating(&found);
    assert_eq!(order[..6], [0, 40, 1, 41, 2, 3].map(|index| found[index]));
    assert_eq!(order.len(), MAX_ADDRESSES);
}
