//! What the comparison with botocore does not show: messages, retries, renewals and corrections.

use std::sync::atomic::{AtomicUsize, Ordering};

use dfnode_source::{normalize, served_at};
use hyper::Response;
use tokio::time::advance;
use url::Url;

use super::*;

const ROLE: &str =
    "role_arn = r\nsource_profile = default\naws_access_key_id = i\naws_secret_access_key = hidden";

fn object() -> Url {
    "s3://bucket/key".parse().unwrap()
}

/// A default profile. Its token service gives keys for an hour, and is busy for the requests that `is_busy` selects.
fn with_profile(
    text: &str,
    is_busy: fn(usize) -> bool,
) -> (LookupContext, tempfile::NamedTempFile) {
    let (file, asked) = (tempfile::NamedTempFile::new().unwrap(), AtomicUsize::new(0));
    fs::write(&file, format!("[default]\n{text}")).unwrap();
    let mut environment = environment(&[
        ("AWS_CONFIG_FILE", file.path().to_str().unwrap()),
        ("BOTO_CONFIG", ""),
    ]);
    environment.services = Some(Arc::new(move |_| {
        let number = asked.fetch_add(1, Ordering::Relaxed);
        if is_busy(number) {
            return Response::builder()
                .status(400)
                .body("<E><Code>Throttling</Code></E>".into())
                .unwrap();
        }
        let expiry = reqsign_core::time::Timestamp::now() + Duration::from_hours(1);
        let key =
            format!("<AccessKeyId>{number}</AccessKeyId><SecretAccessKey>s</SecretAccessKey>");
        Response::new(format!("<R>{key}<Expiration>{expiry}</Expiration></R>").into())
    }));
    (environment, file)
}

fn login_in(environment: LookupContext) -> Login {
    Login::new("s3", Options::default(), environment)
        .unwrap()
        .unwrap()
}

#[tokio::test]
async fn an_unusable_setting_is_named() {
    for (text, named) in [
        (&*format!("{ROLE}\nmfa_serial = m"), "`mfa_serial`"),
        ("login_session = me", "`login_session`"),
        ("role_arn = r", "`source_profile`"),
        ("role_arn = r\nsource_profile = default", "leads back"),
        (
            "role_arn = r\ncredential_source = Other",
            "`credential_source`",
        ),
        ("sso_role_name = r", "`sso_account_id`"),
        ("services = absent", "`services`"),
        (
            "services = s\n[services s]\ns3 =\nendpoint_url = http://m.test",
            "indented",
        ),
        ("s3 =\n endpoint_url = http://m.test", "`endpoint_url`"),
        ("s3 =\n addressing_style = host", "`addressing_style`"),
        ("aws_access_key_id = i", "`aws_secret_access_key`"),
        (
            "aws_access_key_id = i\naws_secret_access_key = hidden # May",
            "comment",
        ),
        (
            "credential_process = /bin/sh -c 'echo log in >&2; exit 1'",
            "log in",
        ),
        ("sso_role_name = r\n sso_account_id = 1", "indented"),
        ("hidden", "line 2"),
    ] {
        let (environment, _file) = with_profile(text, |_| false);
        let error = match Login::new("s3", Options::default(), environment) {
            Ok(login) => login
                .unwrap()
                .auth(&object(), Duration::MAX)
                .await
                .unwrap_err(),
            Err(error) => error,
        };
        assert!(
            error.contains(named) && !error.contains("hidden"),
            "{text}: {error}"
        );
    }
    let mistyped = Login::new(
        "s3",
        Options::default(),
        environment(&[("AWS_PROFILE", "absent")]),
    );
    assert!(mistyped.unwrap_err().contains("AWS_PROFILE"));
}

#[tokio::test(start_paused = true)]
async fn a_valid_key_outlives_a_failed_renewal() {
    let (environment, _file) = with_profile(ROLE, |number| number != 3);
    let (login, url) = (login_in(environment), object());
    for minutes in [55, 6] {
        assert_eq!(
            login.auth(&url, Duration::MAX).await,
            Ok(Some(key("3", "s", None)))
        );
        advance(Duration::from_mins(minutes)).await;
    }
    let expired = login.auth(&url, Duration::MAX).await.unwrap_err();
    assert!(expired.contains("Throttling"), "{expired}");
}

#[test]
fn a_region_is_corrected_for_one_bucket() {
    let (environment, _file) = with_profile("use_fips_endpoint = true", |_| false);
    let login = login_in(environment);
    login.set_region(&object(), "us-west-2");
    for (bucket, region) in [("bucket", "us-west-2"), ("other", "us-east-1")] {
        let url = normalize(&login.locate(&format!("s3://{bucket}/k").parse().unwrap())).unwrap();
        assert_eq!(
            served_at(&url).as_str(),
            format!("https://{bucket}.s3-fips.{region}.amazonaws.com/k")
        );
        assert!(login.is_for(&url));
    }
}

#[test]
fn a_urls_own_style_gets_no_key() {
    let login = login("s3", &[("AWS_ENDPOINT_URL", "http://m.test")]);
    assert!(!login.is_for(&"s3://other/k?addressing=virtual".parse().unwrap()));
}

#[test]
fn the_global_endpoint_moves_to_the_region() {
    let login = login("s3", &[("AWS_ENDPOINT_URL", "https://s3.amazonaws.com")]);
    login.set_region(&object(), "eu-west-1");
    let url = served_at(&normalize(&login.locate(&object())).unwrap());
    assert_eq!(url.host_str(), Some("bucket.s3.eu-west-1.amazonaws.com"));
}
