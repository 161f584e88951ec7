//! Task ids and privacy of signed URLs.

use proptest::prelude::*;

use super::*;
use crate::{Selector, TaskId};

fn id(url: &str) -> TaskId {
    TaskId::of_url(&Selector {
        url: &url.parse().unwrap(),
        filter: &[],
        tag: "",
        headers: &[],
        credential: None,
    })
}

fn with(query: &str) -> String {
    format!("https://h.example/f?{query}")
}

/// URLs as the services write them; `{n}` differs from one signer and signature to the next.
const SIGNED: &[&str] = &[
    "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=AK{n}%2F20261221&X-Amz-Date=2026122{n}T000000Z&X-Amz-Expires=360{n}&X-Amz-SignedHeaders=host&X-Amz-Security-Token=t{n}&X-Amz-Signature=aa{n}",
    "x-amz-algorithm=AWS4-HMAC-SHA256&x-amz-credential=AK{n}&x-amz-date=2026122{n}T000000Z&x-amz-s3session-token=t{n}&x-amz-signature=aa{n}",
    "AWSAccessKeyId=AK{n}&Expires=179000000{n}&Signature=aa{n}%3D",
    "AWSAccessKeyId=AK{n}&Expires=179000000{n}&x-amz-security-token=t{n}&Signature=aa{n}%3D",
    "AWSAccessKeyId=AK{n}&Expires=179000000{n}&X-Amz-Security-Token=t{n}&Signature=aa{n}%3D",
    "Expires=179000000{n}&Signature=aa{n}__&Key-Pair-Id=K{n}",
    "Policy=eyJ{n}__&Signature=aa{n}__&Key-Pair-Id=K{n}",
    "X-Amz-Signature=aa{n}&X-Xet-Cas-Uid=u{n}&Expires=179000000{n}&Policy=eyJ{n}&Signature=s{n}&Key-Pair-Id=K1",
    "X-Goog-Algorithm=GOOG4-RSA-SHA256&X-Goog-Credential=a{n}%40p.example&X-Goog-Date=2026122{n}T000000Z&X-Goog-Expires=3600&X-Goog-SignedHeaders=host&X-Goog-Signature=aa{n}",
    "GoogleAccessId=a{n}%40p.example&Expires=179000000{n}&Signature=aa{n}%3D",
    "Expires=179000000{n}&KeyName=key-{n}&Signature=aa{n}%3D",
    "sv=2024-08-04&st=2026-12-2{n}&se=2026-12-2{n}&sr=b&sp=r&spr=https&sip=10.0.0.{n}&sig=aa{n}%3D",
    "sv=2024-08-0{n}&ss=b&srt=o&sp=r&se=2026-12-2{n}&sig=aa{n}%3D",
    "sr=b&si=policy{n}&se=2026-12-2{n}&sig=aa{n}%3D",
    "skoid={n}&sktid={n}&skt=2026-12-2{n}&ske=2026-12-2{n}&sks=b&skv=2024-08-04&sv=2024-08-04&sr=b&sp=r&saoid={n}&scid={n}&sig=aa{n}",
    "sp=r&sv=2018-11-09&sr=b&se=2026-12-2{n}&skoid=9&sig=aa{n}%3D&jwt=eyJ0{n}.eyJ.x",
    "OSSAccessKeyId=STS.{n}&Expires=179000000{n}&Signature=aa{n}%3D&security-token=t{n}",
    "x-oss-signature-version=OSS4-HMAC-SHA256&x-oss-credential=AK{n}&x-oss-date=2026122{n}T000000Z&x-oss-expires=3600&x-oss-security-token=t{n}&x-oss-signature=aa{n}",
    "q-sign-algorithm=sha1&q-ak=AK{n}&q-sign-time={n};9&q-key-time={n};9&q-header-list=host&q-url-param-list=&q-signature=aa{n}&x-cos-security-token=t{n}",
    "AccessKeyId=AK{n}&Expires=179000000{n}&x-obs-security-token=t{n}&Signature=aa{n}%3D",
    "X-Tos-Algorithm=TOS4-HMAC-SHA256&X-Tos-Credential=AK{n}&X-Tos-Date=2026122{n}T000000Z&X-Tos-Expires=3600&X-Tos-SignedHeaders=host&X-Tos-Signature=aa{n}",
    "Authorization=4_002_{n}",
    "e=179000000{n}&token=AK:aa{n}",
    "hdnts=exp=179000000{n}~acl=/*~hmac=aa{n}",
    "__token__=exp=179000000{n}~hmac=aa{n}",
    "token=aa{n}&token_path=%2F&expires=179000000{n}",
    "token=aa{n}&expire=179000000{n}",
    "token=179000000{n}_4492f25946a2e8e1414a8bb53dab8a6ba1cf4615",
    "verify=179000000{n}-IaLGSmELTvlhfd0ZItdGhB79V%2F2R0",
    "auth_key=179000000{n}-0-0-80cd3862d699b7118eed99103f2a3a4f",
    "md5=_e4Nc3iduzkWRm01TBBNYw&expires=179000000{n}",
    "expires=179000000{n}&signature=aa{n}",
    "private_token=glpat-{n}",
];

#[test]
fn every_signer_names_one_task() {
    for query in SIGNED {
        let url = |n: &str| with(&format!("part=7&{}", query.replace("{n}", n)));
        assert_eq!(id(&url("1")), id(&url("2")), "{query}");
        assert_eq!(id(&url("1")), id(&with("part=7")), "{query}");
        assert_ne!(id(&url("1")), id(&url("1").replace("part=7", "part=8")));
    }
}

#[test]
fn every_signed_url_is_private() {
    let is_signed = |query: &str| Signature::of(&with(query).parse().unwrap()).is_there();
    for query in SIGNED {
        assert!(is_signed(&query.replace("{n}", "1")), "{query}");
    }
    for query in ["signature=7", "Sig=1&a=2"] {
        assert!(is_signed(query), "{query}");
    }
    for query in [
        "",
        "a=1",
        "Expires=1",
        "expires=1790000001",
        "token=7",
        "sv=1&se=2",
    ] {
        assert!(!is_signed(query), "{query}");
    }
}

#[test]
fn content_selecting_parameters_separate_tasks() {
    let s3 = "X-Amz-Signature=a&X-Amz-Date=1";
    let azure = "sv=2024-08-04&sr=b&sig=a";
    for (signature, one, two) in [
        ("", "Expires=1", "Expires=2"),
        ("", "token=1&expires=1", "token=2&expires=2"),
        ("", "token=a&expires=today", "token=b&expires=today"),
        ("", "e=1&token=a", "e=2&token=a"),
        ("", "sign=leo", "sign=virgo"),
        ("", "se=1&sp=1", "se=2&sp=2"),
        ("", "Policy=a", "Policy=b"),
        ("sig=a", "ns=a", "ns=b"),
        ("sig=a", "sp=1", "sp=2"),
        ("Signature=a", "st=1", "st=2"),
        ("Signature=a", "Policy=1", "Policy=2"),
        (s3, "ns=a", "ns=b"),
        (s3, "sp=1", "sp=2"),
        (s3, "Expires=1", "Expires=2"),
        (s3, "versionId=1", "versionId=2"),
        (s3, "partNumber=1", "partNumber=2"),
        (s3, "x-id=GetObject", "x-id=HeadObject"),
        (s3, "response-content-type=a", "response-content-type=b"),
        ("X-Goog-Signature=a", "generation=1", "generation=2"),
        ("x-oss-signature=a", "x-oss-process=a", "x-oss-process=b"),
        (azure, "rsct=a", "rsct=b"),
        (azure, "snapshot=1", "snapshot=2"),
        (azure, "X-Amz-Date=1", "X-Amz-Date=2"),
    ] {
        let of = |selected: &str| id(&with(&format!("{signature}&{selected}")));
        assert_ne!(of(one), of(two), "{signature} with {one} and {two}");
    }
}

/// The ids that commit 1520573 computes. If they changed, caches would lose their files and mixed clusters would
/// read the source twice.
#[test]
fn names_of_tasks_are_frozen() {
    for (url, expected) in [
        (
            "http://h.example/f",
            "233d79212f1eb71cbd18e7211294ff46ff63f0ce0eb79f380dc125c01d0c3e9f",
        ),
        (
            "http://h.example/f?",
            "233d79212f1eb71cbd18e7211294ff46ff63f0ce0eb79f380dc125c01d0c3e9f",
        ),
        (
            "http://h.example/f?b=2&a=1",
            "fa83b363c842b48e07cefe73ad21eda8efd5f91b09a212bf5d24d2e79d88eea4",
        ),
        (
            "http://h.example/f?a=1&b=2",
            "fa83b363c842b48e07cefe73ad21eda8efd5f91b09a212bf5d24d2e79d88eea4",
        ),
        (
            "http://h.example/f?a=+&a=%2F%20x",
            "7c86fbf0ec0abff98df9b8302a10d97f955c1cbadde228f6e3407215589aa79d",
        ),
        (
            "http://u:p@h.example:8080/a%20b/c#part",
            "ceda876c403c4b7dd690a6600dae12b0fad02d28afc8f456e42f3be684387e3a",
        ),
        (
            "http://h.example/f?Expires=1",
            "4f35b24c142336c7e378ab49b2c4edbe52b07f7a8f9b59432df5803b4199bb6b",
        ),
        (
            "http://h.example/f?Expires=2",
            "39f3f9e155f73970f01fb3c10fc120b0943a1899b2f3f9c5b3e4c26a5abe6dec",
        ),
        (
            "http://h.example/f?ns=a",
            "bb366dbfe485aa2799eb17c89e2879302fcd87ef30e31dd33c36b97ea988cb51",
        ),
        (
            "http://h.example/f?sv=1&st=2",
            "37346bf92beb5329e28e6d25857342254554b7ef5bb327f8bd36bb2bf0aca0b3",
        ),
        (
            "http://h.example/f?token=1",
            "56ff9852a4be526a2982019de5bb394eac0716acd66038eb39856b28d3d01121",
        ),
        (
            "http://h.example/f?signature=1",
            "062f26fc955680a6a68f12bde6d9f02cfaf43a4e33a41feb5635816154ce28f8",
        ),
        (
            "http://h.example/f?sig=1&a=1",
            "42f1729e890a185a1f19789d07e56bc570b2137d4bead194f77e474e2459581b",
        ),
        (
            "http://h.example/f?Signature=1&Expires=1&a=1",
            "42f1729e890a185a1f19789d07e56bc570b2137d4bead194f77e474e2459581b",
        ),
        (
            "https://b.s3.amazonaws.com/k?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=AK1%2F20261221%2Feu-west-1%2Fs3%2Faws4_request&X-Amz-Date=20261221T000000Z&X-Amz-Expires=3600&X-Amz-SignedHeaders=host&X-Amz-Security-Token=tok&X-Amz-Signature=aa&x-id=GetObject",
            "ddefed5df9346e95d253fe7f0e57325dd65c7ab2b45465135d3c98d216845880",
        ),
        (
            "https://b.s3.amazonaws.com/k?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Content-Sha256=UNSIGNED-PAYLOAD&X-Amz-Credential=AK1%2F20261221%2Feu-west-1%2Fs3%2Faws4_request&X-Amz-Date=20261221T000000Z&X-Amz-Expires=3600&X-Amz-SignedHeaders=host&X-Amz-Signature=aa&response-content-type=text%2Fplain&versionId=7",
            "18a5a1d63b1945be6c955a8fcf343bcbfdbe60f04db04d76f46afab5d6834ae7",
        ),
        (
            "https://storage.googleapis.com/b/k?X-Goog-Algorithm=GOOG4-RSA-SHA256&X-Goog-Credential=a%40p.example%2F20261221%2Fauto%2Fstorage%2Fgoog4_request&X-Goog-Date=20261221T000000Z&X-Goog-Expires=3600&X-Goog-SignedHeaders=host&X-Goog-Signature=aa&generation=5",
            "a5ebab6aafeecf2249f73fe0ed31b1c3c1bc8fac5fba6ebf68b88879990f8ef2",
        ),
        (
            "https://a.blob.core.windows.net/c/b?sv=2024-08-04&st=2026-12-21T00%3A00%3A00Z&se=2026-12-21T09%3A00%3A00Z&sr=b&sp=r&spr=https&sig=aa%3D",
            "f28a2485d32d86c26df0f88ad629ccd062a4f979221ebb3ea99738313551465e",
        ),
        (
            "https://a.blob.core.windows.net/c/b?skoid=1&sktid=2&skt=2026-12-21T00%3A00%3A00Z&ske=2026-12-21T09%3A00%3A00Z&sks=b&skv=2024-08-04&sv=2024-08-04&se=2026-12-21T09%3A00%3A00Z&sr=b&sp=r&sig=aa%3D&rsct=text%2Fplain",
            "3b5baccd7e98630f36fb446bad129e5957fa88222f18a4e8663c7491a3553510",
        ),
        (
            "https://b.oss-cn-hangzhou.aliyuncs.com/k?OSSAccessKeyId=AK&Expires=1790000001&Signature=aa%3D",
            "d9377036b5bdbaec462b14d1bd6bb882347cfbe6a0a0e3b3856e4fc85f51a996",
        ),
        (
            "https://b.cos.ap-beijing.myqcloud.com/k?q-sign-algorithm=sha1&q-ak=AK&q-sign-time=1;2&q-key-time=1;2&q-header-list=host&q-url-param-list=&q-signature=aa&x-cos-security-token=t",
            "48ee393e81f2e254275dc988eaf19f630a6991623177d68342a39fd12873ed58",
        ),
        (
            "https://b.obs.cn-north-1.myhuaweicloud.com/k?AccessKeyId=AK&Expires=1790000001&Signature=aa%3D",
            "d8a6f80c86b5149e975d4f70ea8fdac9afe994b1e3ab3578b40a1aaf38f40f47",
        ),
    ] {
        assert_eq!(id(url).to_string(), expected, "{url}");
    }
}

proptest! {
    #[test]
    fn a_query_without_a_signature_counts_whole(
        pairs in proptest::collection::vec(("[a-d]{1,2}", "[0-9]{0,3}"), 1..4),
        more in "[e-h]{3}"
    ) {
        let pairs: Vec<_> = pairs.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let query = pairs.join("&");
        prop_assert_ne!(id(&with(&query)), id(&with(&format!("{query}&{more}=1"))));
    }
}

#[test]
fn queries_that_a_server_can_tell_apart_are_other_tasks() {
    for (one, other) in [
        ("n=%D6%D0", "n=%B9%FA"),
        ("%D6=1", "%B9=1"),
        ("c=a&c=b", "c=b&c=a"),
        ("a=", "a=="),
    ] {
        assert_ne!(id(&with(one)), id(&with(other)), "{one}");
    }
}

/// Released nodes hash these spellings.
#[test]
fn ordinary_queries_keep_their_spelling() {
    for (query, spelled) in [
        ("b=1&&a=x%20y&a=z", "a=x+y&a=z&b=1"),
        ("download", "download="),
        ("raw=", "raw="),
        ("n=%e4%b8%ad/=", "n=%E4%B8%AD%2F%3D"),
    ] {
        let url = with(query).parse().unwrap();
        assert_eq!(crate::canonical_query(&url, |_| true), spelled);
    }
}
