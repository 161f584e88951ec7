//! Where each vendor's tools keep their endpoint and their credential.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;

use dfnode_source::Auth;
use reqsign_core::time::Timestamp;
use reqsign_core::{Context, Error, ProvideCredential as _};
use reqsign_google::{FileCredentialProvider, ServiceAccountTokenCredentialProvider};
use url::form_urlencoded::Serializer;

use crate::aws;
use crate::environment::{self, LookupContext};
use crate::login::Options;

const GOOGLE_SCOPE: &str = "https://www.googleapis.com/auth/devstorage.read_only";

/// A credential, and when it expires.
pub(crate) type Found = (Auth, Option<Timestamp>);

/// Further trust roots in PEM, or why they cannot be used.
pub(crate) type Roots = Result<Arc<[u8]>, String>;

/// Where a vendor's tools would connect.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DefaultEndpoint {
    pub(crate) endpoint: Option<String>,
    pub(crate) region: Option<String>,
    /// Whether S3's buckets are `virtual` hosts or in the `path`.
    pub(crate) addressing: Option<String>,
    pub(crate) roots: Option<Roots>,
}

/// What to tell a user who needs a credential for `scheme`. `None` if it has none of its own.
pub(crate) fn usual_sources(scheme: &str) -> Option<&'static str> {
    Some(match scheme {
        "s3" => "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE",
        "gs" => "GOOGLE_APPLICATION_CREDENTIALS",
        "abs" => "AZURE_STORAGE_CONNECTION_STRING, or AZURE_STORAGE_ACCOUNT and AZURE_STORAGE_KEY",
        "oss" => "OSS_ACCESS_KEY_ID and OSS_ACCESS_KEY_SECRET",
        "cos" => "TENCENTCLOUD_SECRET_ID and TENCENTCLOUD_SECRET_KEY",
        "obs" => "OBS_ACCESS_KEY_ID and OBS_SECRET_ACCESS_KEY",
        "hdfs" | "webhdfs" | "swebhdfs" => "HADOOP_USER_NAME or HDFS_DELEGATION_TOKEN",
        "hf" => "HF_TOKEN",
        "modelscope" => "MODELSCOPE_API_TOKEN",
        _ => return None,
    })
}

/// The server that the options or else the environment name for `scheme`.
pub(crate) fn place(
    scheme: &str,
    options: &Options,
    env: &LookupContext,
) -> Result<DefaultEndpoint, String> {
    let needs_nothing = options.endpoint.is_some() && (options.anonymous || options.auth.is_some());
    let (endpoint, region) = match scheme {
        "s3" => match aws::Config::read(env, options).and_then(|config| config.place()) {
            Err(_) if needs_nothing => (None, None),
            place => {
                return place.map_err(|why| format!("cannot use the AWS configuration: {why}"));
            }
        },
        "gs" => {
            let with_scheme = |host: String| {
                if host.contains("://") {
                    host
                } else {
                    format!("http://{host}")
                }
            };
            (env.get(&["STORAGE_EMULATOR_HOST"]).map(with_scheme), None)
        }
        "abs" => (AzureSettings::of(env).endpoint(), None),
        "oss" => (
            env.get(&["OSS_ENDPOINT"]),
            env.get(&["OSS_REGION", "ALIBABA_CLOUD_REGION_ID"]),
        ),
        "cos" => (
            env.get(&["COS_ENDPOINT"]),
            env.get(&["TENCENTCLOUD_REGION", "TKE_REGION"]),
        ),
        "obs" => (env.get(&["OBS_ENDPOINT"]), None),
        "hf" => (env.get(&["HF_ENDPOINT"]), None),
        "modelscope" => (env.get(&["MODELSCOPE_ENDPOINT", "MODELSCOPE_DOMAIN"]), None),
        _ => (None, None),
    };
    Ok(DefaultEndpoint {
        endpoint: options.endpoint.clone().or(endpoint),
        region: options.region.clone().or(region),
        ..DefaultEndpoint::default()
    })
}

/// Looks up the credential for `scheme`. A key lacks its region.
pub(crate) async fn credential(
    scheme: &str,
    options: &Options,
    env: &LookupContext,
) -> Result<Option<Found>, Error> {
    let (context, asks_metadata) = (&env.context(), options.instance_metadata);
    let lasting = |auth| (auth, None);
    Ok(match scheme {
        "s3" => {
            let config = aws::Config::read(env, options).map_err(Error::config_invalid)?;
            let found = Box::pin(config.credential()).await.map_err(|why| {
                // The message has its cause already.
                env.take_trouble();
                Error::config_invalid(why)
            })?;
            found.map(|it| {
                (
                    key(it.access_key_id, it.secret_access_key, it.session_token),
                    it.expires_in,
                )
            })
        }
        "gs" => google(options, env, context).await?,
        "abs" => match AzureSettings::of(env).auth() {
            Some(auth) => Some(lasting(auth)),
            None => azure(asks_metadata, context).await?,
        },
        "oss" => {
            let chain = reqsign_aliyun_oss::DefaultCredentialProvider::builder();
            let chain = if asks_metadata {
                chain
            } else {
                chain.no_ecs_ram_role()
            }
            .build();
            let found = chain.provide_credential(context).await?;
            found.map(|it| {
                (
                    key(it.access_key_id, it.access_key_secret, it.security_token),
                    it.expires_in,
                )
            })
        }
        "cos" => {
            let chain = reqsign_tencent_cos::DefaultCredentialProvider::builder().build();
            let found = chain.provide_credential(context).await?;
            found.map(|it| {
                (
                    key(it.secret_id, it.secret_key, it.security_token),
                    it.expires_in,
                )
            })
        }
        "obs" => {
            let id = env.get(&["OBS_ACCESS_KEY_ID", "HUAWEICLOUD_SDK_AK"]);
            let secret = env.get(&["OBS_SECRET_ACCESS_KEY", "HUAWEICLOUD_SDK_SK"]);
            let token = env.get(&["OBS_SECURITY_TOKEN", "HUAWEICLOUD_SDK_SECURITY_TOKEN"]);
            id.zip(secret)
                .map(|(id, secret)| lasting(key(id, secret, token)))
        }
        "hf" => {
            let file = env.hub_token_file();
            let token = env.get(&["HF_TOKEN", "HUGGING_FACE_HUB_TOKEN"]);
            bearer(token.or_else(|| environment::read(file?).ok())).map(lasting)
        }
        "modelscope" => bearer(env.get(&["MODELSCOPE_API_TOKEN"])).map(lasting),
        _ => match env.get(&["HDFS_DELEGATION_TOKEN"]) {
            Some(token) => Some(query("delegation", &token)),
            None => env
                .get(&["HADOOP_USER_NAME"])
                .or_else(own_name)
                .map(|user| query("user.name", &user)),
        }
        .map(lasting),
    })
}

pub(crate) const fn key(id: String, secret: String, token: Option<String>) -> Auth {
    Auth::Key {
        id,
        secret,
        token,
        region: None,
    }
}

pub(crate) fn bearer(token: Option<String>) -> Option<Auth> {
    let token = Some(token?.trim().to_owned()).filter(|token| !token.is_empty())?;
    Some(Auth::Bearer { token })
}

pub(crate) fn query(name: &str, value: &str) -> Auth {
    let parameters = Serializer::new(String::new())
        .append_pair(name, value)
        .finish();
    Auth::Query { parameters }
}

/// The name of the user with this id, from `/etc/passwd`.
pub fn user_name(uid: u32) -> Option<String> {
    let users = fs::read("/etc/passwd").ok()?;
    let (users, uid) = (String::from_utf8_lossy(&users), uid.to_string());
    let line = users
        .lines()
        .find(|line| line.split(':').nth(2) == Some(&uid))?;
    line.split(':').next().map(str::to_owned)
}

pub(crate) fn has_user(name: &str) -> bool {
    let users = fs::read("/etc/passwd").unwrap_or_default();
    let mut lines = users.split(|byte| *byte == b'\n');
    lines.any(|line| line.starts_with(format!("{name}:").as_bytes()))
}

fn own_name() -> Option<String> {
    user_name(rustix::process::getuid().as_raw()).or_else(|| std::env::var("USER").ok())
}

async fn google(
    options: &Options,
    env: &LookupContext,
    context: &Context,
) -> Result<Option<Found>, Error> {
    let token = bearer(env.get(&["GOOGLE_OAUTH_ACCESS_TOKEN", "CLOUDSDK_AUTH_ACCESS_TOKEN"]));
    let file = options
        .key_file
        .clone()
        .or_else(|| env.get(&["GOOGLE_APPLICATION_CREDENTIALS"]));
    let found = match (token.filter(|_| options.key_file.is_none()), &file) {
        (Some(token), _) => return Ok(Some((token, None))),
        // An emulator needs no token, and Google's libraries send it none.
        (None, None)
            if env.get(&["STORAGE_EMULATOR_HOST"]).is_some() && !options.instance_metadata =>
        {
            None
        }
        (None, Some(file)) => {
            let provider = FileCredentialProvider::new(file).with_scope(GOOGLE_SCOPE);
            provider.provide_credential(context).await?
        }
        (None, None) => {
            let chain = reqsign_google::DefaultCredentialProvider::builder();
            let chain = if options.instance_metadata {
                chain
            } else {
                chain.no_vm_metadata()
            };
            chain.build().provide_credential(context).await?
        }
    };
    let without_token = found.as_ref().filter(|it| !it.has_token());
    let found = match without_token.and_then(|it| it.service_account()) {
        Some(account) => {
            let mut provider = ServiceAccountTokenCredentialProvider::new(account.clone())
                .with_scope(GOOGLE_SCOPE);
            if let Some(uri) = account.token_uri().filter(|_| file.is_some()) {
                provider = provider.with_token_uri(uri)?;
            }
            provider.provide_credential(context).await?
        }
        None => found,
    };
    let token = found.as_ref().and_then(|it| it.token());
    Ok(token.and_then(|it| Some((bearer(Some(it.access_token().to_owned()))?, it.expires_at()))))
}

async fn azure(asks_metadata: bool, context: &Context) -> Result<Option<Found>, Error> {
    use reqsign_azure_storage::Credential::{BearerToken, SasToken, SharedKey};
    let chain = reqsign_azure_storage::DefaultCredentialProvider::builder();
    let chain = if asks_metadata {
        chain
    } else {
        chain.no_imds()
    }
    .build();
    Ok(chain
        .provide_credential(context)
        .await?
        .map(|found| match found {
            SharedKey {
                account_name,
                account_key,
            } => (key(account_name, account_key, None), None),
            SasToken { token, expires_at } => (Auth::Query { parameters: token }, expires_at),
            BearerToken { token, expires_in } => (Auth::Bearer { token }, expires_in),
        }))
}

/// The settings of Azure's command line, under their names in a connection string.
pub(crate) struct AzureSettings(BTreeMap<String, String>);

impl AzureSettings {
    pub(crate) fn of(env: &LookupContext) -> Self {
        let text = env
            .get(&["AZURE_STORAGE_CONNECTION_STRING"])
            .unwrap_or_default();
        let pairs = text
            .split(';')
            .filter_map(|pair| pair.trim().split_once('='));
        let mut fields: BTreeMap<_, _> = pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        if fields.is_empty() {
            let named = [
                (
                    "AccountName",
                    env.get(&["AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"]),
                ),
                (
                    "AccountKey",
                    env.get(&["AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY"]),
                ),
                ("BlobEndpoint", env.get(&["AZURE_STORAGE_SERVICE_ENDPOINT"])),
            ];
            fields.extend(
                named
                    .into_iter()
                    .filter_map(|(name, value)| Some((name.to_owned(), value?))),
            );
        }
        Self(fields)
    }

    fn endpoint(&self) -> Option<String> {
        let suffix = self
            .0
            .get("EndpointSuffix")
            .map_or("core.windows.net", String::as_str);
        let usual = self
            .0
            .get("AccountName")
            .map(|account| format!("{account}.blob.{suffix}"));
        self.0.get("BlobEndpoint").cloned().or(usual)
    }

    pub(crate) fn auth(mut self) -> Option<Auth> {
        if let Some(signature) = self.0.get("SharedAccessSignature") {
            let parameters = signature.trim_start_matches('?').to_owned();
            return Some(Auth::Query { parameters });
        }
        Some(key(
            self.0.remove("AccountName")?,
            self.0.remove("AccountKey")?,
            None,
        ))
    }
}
