//! Tests of which requests a block covers.

use super::*;

fn rules(rule: &str, reason: &str) -> Rules {
    let mut rules = Rules::default();
    rules.add(rule, &[], reason);
    rules
}

fn blocks(rule: &str, url: &str) -> bool {
    let policy = Policy::default();
    policy.set_blocks(rules(&block_rule(rule).unwrap(), ""));
    let servers = [("s3", "http://minio:9000"), ("hf", "http://hub/at")];
    policy.set_servers(
        servers
            .map(|(scheme, url)| (scheme, url.parse().unwrap()))
            .into(),
    );
    policy.check_url(&url.parse().unwrap()).is_err()
}

#[test]
fn a_rule_covers_its_file_folder_or_host() {
    for (rule, url, expected) in [
        ("https://H:443/a?x=1", "https://me:pw@h/a?y#z", true),
        ("https://h/a", "https://h/a/b", false),
        ("https://h/a", "https://h/ab", false),
        ("https://h/a", "https://h/%61", true),
        ("https://h/%61/", "https://h/a%2fb", true),
        ("https://h/ä%2A", "https://h/%c3%a4*", true),
        ("https://h/a", "https://h/%2561", false),
        ("https://h/a/", "https://h/a/b/c", true),
        ("https://h/a/", "https://h/ab", false),
        ("https://h", "https://h/a", true),
        ("https://h", "https://hh/a", false),
        ("s3://bucket", "s3://bucket/key?endpoint=x", true),
        ("H", "http://h:8080/a", true),
        ("h:80", "http://h/a", true),
        ("h:80", "https://h/a", false),
        ("[::1]:81", "http://[::1]:81/a", true),
    ] {
        assert_eq!(blocks(rule, url), expected, "{rule} {url}");
    }
}

#[test]
fn a_digest_is_refused_under_any_url() {
    let digest = Digest::Sha256([0xab; 32]);
    let rule = block_rule(&format!("r.example/app@{digest}")).unwrap();
    let policy = Policy::default();
    assert!(policy.set_blocks(rules(&rule, "leaked")));
    let mut request = GetRequest::new("http://h/f".parse().unwrap());
    assert_eq!(policy.check_request(&request), Ok(()));
    request.digest = Some(digest.clone());
    assert_eq!(
        policy.check_request(&request).unwrap_err().to_string(),
        format!("an operator of this cluster has blocked {digest}: leaked")
    );
}

#[test]
fn unclear_rules_are_refused() {
    for text in [
        "",
        "team/app:1",
        "sha256:abc",
        "a b",
        "http://",
        "me@h",
        "http://h/*.bin",
        "*.example",
    ] {
        assert!(block_rule(text).is_err(), "{text}");
    }
}

#[test]
#[rustfmt::skip]
fn a_rule_covers_every_spelling() {
    for (rule, covered, other) in [
        ("h", "http://H./a", "http://h.h/a"),
        ("h.:81", "s3://b/k?endpoint=http://h:81", "s3://b/k?endpoint=http://h"),
        ("h", "hf://o/r/a?endpoint=h", "hf://o/r/a"),
        ("https://h./a/b", "http://h//a/x%2F..%2Fb", "https://h:81/a/b"),
        ("docker.io", "https://registry-1.docker.io/v2/", "https://quay.io/v2/"),
        ("https://r/v2/a/", "http://m/v2/a/manifests/1?ns=r", "http://m/v2/a/manifests/1"),
        ("s3://b/k", "https://b.s3.eu-west-1.amazonaws.com/k", "https://h/b/k"),
        ("s3://a.s3/", "https://a.s3.s3-eu-west-1.amazonaws.com/k", "https://a.s3.amazonaws.com/k"),
        ("s3://b/k", "http://minio:9000/b/%6b", "http://minio:9000/b/k/2"),
        ("http://minio:9000/b/", "http://b.minio:9000/k", "http://bminio:9000/k"),
        ("http://h/b/k", "s3://b/k?endpoint=http://h", "s3://b/k?endpoint=i"),
        ("https://s3.amazonaws.com/b/", "s3://b/k?endpoint=s3.us-east-2.amazonaws.com", "s3://b/k?endpoint=h"),
        ("gs://b/a/k", "https://storage.googleapis.com/download/storage/v1/b/b/o/a%2Fk", "s3://b/a/k"),
        ("abs://c/k", "https://me.blob.core.windows.net/c/k", "abs://d/k"),
        ("hdfs://n/a", "webhdfs://n:9870/a", "webhdfs://n:1/a"),
        ("hf://o/r", "hf://models/O/R@v1/a", "hf://o/r2/a"),
        ("hf://o/", "https://h/x/o/r/resolve/v1/a", "hf://datasets/o/r/a"),
        ("hf://gpt2", "http://hub/at/gpt2/resolve/main/a", "hf://o/gpt2/a"),
        ("hf://o/r/a", "https://hf.co/o/r/raw/main/a", "hf://o/r/A"),
        ("hf://o/r/a", "http://hub/at/api/resolve-cache/models/o/r/c0/a", "http://hub/at/api/models/o/r"),
        ("hf://o/r@pr%2F1", "hf://o/r/a?revision=pr/1", "hf://o/r@pr/1"),
        ("hf://o/r@c0", "hf://o/r/a?endpoint=h&digest=1#c0", "hf://o/r@main/a"),
        ("https://h/o/r/resolve/main/a", "hf://o/r@c0/a?endpoint=h", "hf://o/r/a?endpoint=i"),
        ("https://huggingface.co/o/r", "hf://o/r/a?endpoint=huggingface.co", "https://hf.co/o/s"),
        ("modelscope://o/r/ä", "https://h/api/v1/models/o/r/repo?FilePath=%C3%A4", "hf://o/r/ä"),
    ] {
        assert!(blocks(rule, covered), "{rule} {covered}");
        assert!(!blocks(rule, other), "{rule} {other}");
    }
}
