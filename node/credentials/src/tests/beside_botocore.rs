//! Gives random AWS files and variables to botocore and to dfnode, and compares their requests.
//!
//! `random_profiles.py` makes the inputs and records botocore. Neither side opens a connection.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use bytes::Bytes;
use dfnode_source::aws_endpoints::{DEFAULT_REGION, region_of};
use dfnode_source::{Auth, normalize, served_at};
use dfnode_testkit::skip::skip_unless_ci;
use hyper::{Request, Response};
use parking_lot::Mutex;
use serde::Deserialize;
use url::{Url, form_urlencoded};

use crate::{Login, Options};

/// The parameters that choose an identity.
const FIELDS: [&str; 7] = [
    "Action",
    "RoleArn",
    "ExternalId",
    "DurationSeconds",
    "WebIdentityToken",
    "account_id",
    "role_name",
];
/// botocore's errors after which any request would have a guessed server or identity.
const MUST_FAIL: [&str; 7] = [
    "ProfileNotFound",
    "InvalidConfigError",
    "CredentialRetrievalError",
    "MissingDependencyException",
    "PartialCredentialsError",
    "InfiniteLoopConfigError",
    "ConfigParseError",
];

#[derive(Debug, Deserialize)]
struct Input {
    files: BTreeMap<String, String>,
    variables: BTreeMap<String, String>,
    bucket: String,
    /// What the services that issue keys have answered to botocore, by [`question`].
    replies: BTreeMap<String, String>,
    request: Option<ObjectRequest>,
    error: Option<String>,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
struct ObjectRequest {
    url: Url,
    region: String,
    id: String,
    secret: String,
    token: Option<String>,
    roots: Option<String>,
}

/// The server, the signer and the identity of a request for a key.
fn question(request: &Request<Bytes>) -> String {
    let uri = request.uri().to_string();
    let (url, query) = uri.split_once('?').unwrap_or((&uri, ""));
    let mut words = vec![url.trim_end_matches('/')];
    if let Some(signature) = request.headers().get("authorization") {
        let scope: Vec<_> = signature.to_str().unwrap().split(['=', '/']).collect();
        words.extend([scope[1], scope[3]]);
    }
    let fields: BTreeMap<_, _> = form_urlencoded::parse(request.body())
        .chain(form_urlencoded::parse(query.as_bytes()))
        .collect();
    words.extend(FIELDS.iter().filter_map(|name| Some(&**fields.get(*name)?)));
    words.join(" ")
}

/// dfnode's request for the object, or `None` if it has no key. `strays` gets the questions that botocore did not ask.
async fn request_of(
    input: &Input,
    strays: Arc<Mutex<Vec<String>>>,
) -> Result<Option<ObjectRequest>, String> {
    let mut environment = super::environment(&[]).with_only(input.variables.clone());
    let replies = input.replies.clone();
    environment.services = Some(Arc::new(move |request| {
        let question = question(request);
        let reply = replies.get(&question).cloned();
        strays.lock().extend(reply.is_none().then_some(question));
        Response::new(reply.unwrap_or_default().into())
    }));
    let options = Options {
        instance_metadata: true,
        ..Options::default()
    };
    let login = Login::new("s3", options, environment)?.ok_or("no login")?;
    let url =
        Url::parse(&format!("s3://{}/object", input.bucket)).map_err(|error| error.to_string())?;
    let url = normalize(&login.locate(&url))?;
    assert!(
        login.is_for(&url),
        "a listed file would get no key: {input:#?}"
    );
    let Some(Auth::Key {
        id,
        secret,
        token,
        region,
    }) = login.auth(&url, Duration::MAX).await?
    else {
        return Ok(None);
    };
    let (_, endpoint) = url.query_pairs().next().ok_or("no endpoint")?;
    Ok(Some(ObjectRequest {
        url: served_at(&url),
        region: region_of(&endpoint)
            .or(region.as_deref())
            .unwrap_or(DEFAULT_REGION)
            .to_owned(),
        id,
        secret,
        token,
        roots: login
            .configured_roots()?
            .map(|it| String::from_utf8_lossy(&it).into_owned()),
    }))
}

#[tokio::test]
#[expect(
    clippy::print_stdout,
    reason = "the figures are the long form's result"
)]
async fn random_profiles_give_the_same_request() {
    let program = env::current_exe().unwrap();
    let mut places = program
        .ancestors()
        .map(|it| it.join("tools/stores/boto3/bin/python"));
    let Some(python) = places.find(|it| it.exists()) else {
        return skip_unless_ci("needs the boto3 that .ci/store-tools installs");
    };
    let count = if env::var("DFNODE_FULL").as_deref() == Ok("1") {
        5000
    } else {
        100
    };
    let seed = env::var("DFNODE_RANDOM_SEED").unwrap_or_else(|_| "1".to_owned());
    let home = tempfile::tempdir().unwrap();
    let mut command = Command::new(python);
    command
        .args(["-c", include_str!("random_profiles.py")])
        .arg(home.path());
    let output = command.args([&seed, &count.to_string()]).output().unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );

    let (mut theirs, mut both, mut wrong) = (0, 0, Vec::new());
    for (number, line) in str::from_utf8(&output.stdout).unwrap().lines().enumerate() {
        let input: Input = serde_json::from_str(line).unwrap();
        for (name, text) in &input.files {
            // Some file systems sync a file that is overwritten.
            fs::remove_file(home.path().join(name)).unwrap();
            fs::write(home.path().join(name), text).unwrap();
        }
        let strays = Arc::default();
        let ours = request_of(&input, Arc::clone(&strays)).await;
        let strays = strays.lock().clone();
        theirs += usize::from(input.error.is_none());
        let is_right = match (&ours, input.error.as_deref()) {
            (Ok(request), Some("NoCredentialsError")) => request.is_none(),
            (Ok(_), Some(error)) => !MUST_FAIL.contains(&error),
            (Err(_), Some(_)) => true,
            (Ok(request), None) => {
                both += 1;
                *request == input.request && strays.is_empty()
            }
            (Err(error), None) => {
                println!("input {number}: only dfnode fails: {error}");
                strays.is_empty()
            }
        };
        if !is_right {
            println!("input {number}: dfnode has {ours:?} after {strays:?}\n{line}");
            wrong.push(number);
        }
    }
    println!(
        "seed {seed}: botocore succeeds on {theirs} of {count} inputs, and dfnode on {both} of those"
    );
    assert!(wrong.is_empty(), "these inputs differ: {wrong:?}");
    assert!(theirs * 2 > count && both * 100 >= theirs * 95);
}
