//! Credentials, and the one rule for which parts of a request are secret.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use url::Url;

use super::header_role::HeaderRole;

/// A credential for a source. What is read with one is never public, and it never prints.
///
/// It must not select content, because the task id omits it. An endpoint, for example, belongs in the URL.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
#[non_exhaustive]
pub enum Auth {
    /// HTTP's Basic scheme.
    Basic {
        /// The user's name.
        user: String,
        /// The user's password.
        password: String,
    },
    /// HTTP's Bearer scheme.
    Bearer {
        /// The token.
        token: String,
    },
    /// A key with which an object store's requests are signed.
    Key {
        /// The key's id, or the name of an Azure account.
        id: String,
        /// The secret.
        secret: String,
        /// The session token of a temporary key.
        token: Option<String>,
        /// The region to sign for, unless the endpoint's name shows it.
        region: Option<String>,
    },
    /// Parameters to add to each request's query, such as Azure's shared access signature.
    Query {
        /// The parameters, percent-encoded.
        parameters: String,
    },
    /// A TLS client certificate.
    Certificate {
        /// The certificate chain and the private key.
        pem: String,
        /// A further credential.
        with: Option<Box<Self>>,
    },
    /// The rights of a local user, who opens the file or runs the helper. Only the node sets this.
    #[doc(hidden)]
    #[serde(skip)]
    LocalUser(u32),
}

/// What a credential amounts to.
struct Secret {
    /// The header that carries `value`, or else a name that no header can have, such as `:s3`.
    name: &'static str,
    /// All that tells the credential from another of its kind. Callers share an authorization if it is equal.
    value: String,
}

impl Auth {
    /// Classifies the credential. Everything else that depends on its kind follows from this.
    fn secret(&self) -> Secret {
        match self {
            Self::Basic { user, password } => Secret {
                name: "authorization",
                value: format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))),
            },
            Self::Bearer { token } => Secret {
                name: "authorization",
                value: format!("Bearer {token}"),
            },
            Self::Key {
                id,
                secret,
                token,
                region,
            } => Secret {
                name: ":key",
                value: format!("{:?}", (id, secret, token, region)),
            },
            Self::Query { parameters } => Secret {
                name: ":query",
                value: parameters.clone(),
            },
            Self::Certificate { pem, with } => Secret {
                name: ":certificate",
                value: format!(
                    "{:?}",
                    (
                        pem,
                        with.as_deref()
                            .map(Self::secret)
                            .map(|it| (it.name, it.value))
                    )
                ),
            },
            Self::LocalUser(uid) => Secret {
                name: ":user",
                value: uid.to_string(),
            },
        }
    }

    /// Splits the credential into its client certificate, and the part that requests carry.
    pub(crate) fn split(&self) -> (Option<&str>, Option<&Self>) {
        if let Self::Certificate { pem, with } = self {
            (Some(pem), with.as_deref())
        } else {
            (None, Some(self))
        }
    }

    /// The request header that is equivalent to this credential, if there is one.
    pub fn to_header(&self) -> Option<(&'static str, String)> {
        let Secret { name, value } = self.secret();
        (!name.starts_with(':')).then_some((name, value))
    }
}

impl fmt::Debug for Auth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Auth(…)")
    }
}

/// The names and values that may identify a caller, apart from the URL's query. If there are any, no response is public.
pub fn secrets(
    url: &Url,
    headers: &[(String, String)],
    auth: Option<&Auth>,
) -> Vec<(String, String)> {
    let headers = headers
        .iter()
        .filter(|(name, _)| HeaderRole::of(name) == HeaderRole::Credential)
        .map(|(name, value)| (name.to_ascii_lowercase(), value.clone()));
    let user_info = has_user_info(url).then(|| Secret {
        name: "userinfo",
        value: format!("{}:{}", url.username(), url.password().unwrap_or_default()),
    });
    let others = user_info.into_iter().chain(auth.map(Auth::secret));
    let others = others.map(|secret| (secret.name.to_owned(), secret.value));
    headers.chain(others).collect()
}

/// Whether a request has user info, or a header whose [role](HeaderRole) is that of a credential.
pub fn is_credentialed(url: &Url, headers: &[(String, String)]) -> bool {
    !secrets(url, headers, None).is_empty()
}

pub(crate) fn has_user_info(url: &Url) -> bool {
    !url.username().is_empty() || url.password().is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_detected_in_headers_and_urls() {
        let has = |url: &str, name: &str| {
            is_credentialed(&url.parse().unwrap(), &[(name.to_owned(), "x".to_owned())])
        };
        assert!(has("http://me@h/x", "Accept"));
        for name in ["Authorization", "cookie", "PRIVATE-TOKEN", "X-Customer"] {
            assert!(has("http://h/x", name), "{name}");
        }
        for name in ["Accept", "User-Agent", "Range"] {
            assert!(!has("http://h/x", name), "{name}");
        }
    }
}
