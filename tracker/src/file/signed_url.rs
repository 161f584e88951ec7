//! Recognises the query parameters of signed URLs, which authorize a request but do not select content.
//!
//! The task id omits these parameters, so that hosts with differently signed URLs for one object share a task. A signed
//! URL is also a credential, so its content is not public. One table of schemes decides both.

use url::Url;

/// A URL signing scheme, recognised by a distinctive combination of parameters.
struct Scheme {
    /// The parameters that must all be present. They are part of the signature.
    marks: &'static [SignatureParam],
    /// The optional parameters of the signature.
    others: &'static [&'static str],
}

/// A parameter by which a scheme is recognised.
struct SignatureParam {
    name: &'static str,
    value: ValueFormat,
}

/// The required format of a mark's value, for names that are too common on their own.
enum ValueFormat {
    Any,
    /// A Unix timestamp, in decimal seconds or milliseconds or in hexadecimal.
    Time,
    /// A timestamp, a separator and a hash.
    TimeAndHash,
    StartsWith(&'static str),
}

const fn any(name: &'static str) -> SignatureParam {
    let value = ValueFormat::Any;
    SignatureParam { name, value }
}

const fn time(name: &'static str) -> SignatureParam {
    let value = ValueFormat::Time;
    SignatureParam { name, value }
}

const fn time_and_hash(name: &'static str) -> SignatureParam {
    let value = ValueFormat::TimeAndHash;
    SignatureParam { name, value }
}

const fn starts(name: &'static str, front: &'static str) -> SignatureParam {
    let value = ValueFormat::StartsWith(front);
    SignatureParam { name, value }
}

/// The known schemes. Lowercase names match case-insensitively; names with capitals must match exactly.
///
/// Parameters that affect the response (`response-content-type`, `versionId`, `generation`, `x-id`, `rsct`) are
/// deliberately omitted.
const SCHEMES: &[Scheme] = &[
    // AWS signature version 4: S3 and compatible stores (R2, Spaces, B2, MinIO, Ceph).
    Scheme {
        marks: &[any("x-amz-signature")],
        others: &[
            "x-amz-algorithm",
            "x-amz-credential",
            "x-amz-date",
            "x-amz-expires",
            "x-amz-signedheaders",
            "x-amz-security-token",
            "x-amz-s3session-token",
            "x-amz-user-agent",
        ],
    },
    // AWS signature version 2.
    Scheme {
        marks: &[any("AWSAccessKeyId"), any("Signature")],
        others: &["Expires", "x-amz-security-token"],
    },
    // CloudFront, with a canned or custom policy.
    Scheme {
        marks: &[any("Key-Pair-Id"), any("Signature")],
        others: &["Expires", "Policy", "Hash-Algorithm"],
    },
    // Hugging Face adds a user id to the AWS signature.
    Scheme {
        marks: &[any("x-xet-cas-uid"), any("x-amz-signature")],
        others: &["x-xet-session-id"],
    },
    // Google Cloud Storage, version 4 and version 2.
    Scheme {
        marks: &[any("x-goog-signature")],
        others: &[
            "x-goog-algorithm",
            "x-goog-credential",
            "x-goog-date",
            "x-goog-expires",
            "x-goog-signedheaders",
            "x-goog-security-token",
        ],
    },
    Scheme {
        marks: &[any("GoogleAccessId"), any("Signature")],
        others: &["Expires"],
    },
    // Google Cloud CDN and Media CDN; GitLab's registry is behind it.
    Scheme {
        marks: &[any("KeyName"), any("Signature")],
        others: &["Expires", "URLPrefix"],
    },
    Scheme {
        marks: &[any("edge-cache-token")],
        others: &[],
    },
    // Azure: shared access signatures of a service, an account, or a user's delegation. The oldest have no version.
    Scheme {
        marks: &[any("sv"), any("sig")],
        others: AZURE,
    },
    Scheme {
        marks: &[any("sr"), any("se"), any("sig")],
        others: AZURE,
    },
    // GitHub: release assets add a token to Azure's signature. Files of private repositories have only a token.
    Scheme {
        marks: &[starts("jwt", "eyJ")],
        others: &[],
    },
    Scheme {
        marks: &[starts("token", "GHSAT0")],
        others: &[],
    },
    // Alibaba OSS, version 1, and versions 2 and 4.
    Scheme {
        marks: &[any("OSSAccessKeyId"), any("Signature")],
        others: &["Expires", "security-token", "SecurityToken"],
    },
    Scheme {
        marks: &[any("x-oss-signature")],
        others: &[
            "x-oss-signature-version",
            "x-oss-credential",
            "x-oss-access-key-id",
            "x-oss-date",
            "x-oss-expires",
            "x-oss-security-token",
            "x-oss-additional-headers",
        ],
    },
    // Tencent COS.
    Scheme {
        marks: &[any("q-signature")],
        others: &[
            "q-sign-algorithm",
            "q-ak",
            "q-sign-time",
            "q-key-time",
            "q-header-list",
            "q-url-param-list",
            "x-cos-security-token",
        ],
    },
    // Huawei OBS.
    Scheme {
        marks: &[any("AccessKeyId"), any("Signature")],
        others: &["Expires", "SecurityToken", "x-obs-security-token"],
    },
    // Volcengine TOS.
    Scheme {
        marks: &[any("x-tos-signature")],
        others: &[
            "x-tos-algorithm",
            "x-tos-content-sha256",
            "x-tos-credential",
            "x-tos-date",
            "x-tos-expires",
            "x-tos-signedheaders",
            "x-tos-security-token",
        ],
    },
    // Backblaze B2 and Baidu BOS put the `Authorization` header's value in the URL.
    Scheme {
        marks: &[any("authorization")],
        others: &["x-bce-security-token"],
    },
    // Qiniu.
    Scheme {
        marks: &[time("e"), any("token")],
        others: &[],
    },
    // Akamai.
    Scheme {
        marks: &[any("hdnts")],
        others: &[],
    },
    Scheme {
        marks: &[any("hdnea")],
        others: &[],
    },
    Scheme {
        marks: &[any("hdntl")],
        others: &[],
    },
    Scheme {
        marks: &[any("__token__")],
        others: &[],
    },
    Scheme {
        marks: &[any("__gda__")],
        others: &[],
    },
    // Bunny, and KeyCDN.
    Scheme {
        marks: &[any("token"), time("expires")],
        others: &[
            "token_path",
            "token_ip",
            "token_referer",
            "token_countries",
            "token_countries_blocked",
        ],
    },
    Scheme {
        marks: &[any("token"), time("expire")],
        others: &[],
    },
    // Fastly, Cloudflare, and the CDNs of Alibaba, Huawei and Tencent.
    Scheme {
        marks: &[time_and_hash("token")],
        others: &[],
    },
    Scheme {
        marks: &[time_and_hash("verify")],
        others: &[],
    },
    Scheme {
        marks: &[time_and_hash("auth_key")],
        others: &[],
    },
    Scheme {
        marks: &[any("auth_key"), time("timestamp")],
        others: &[],
    },
    Scheme {
        marks: &[time_and_hash("sign")],
        others: &[],
    },
    Scheme {
        marks: &[any("sign"), time("t")],
        others: &[],
    },
    // Cloudflare Images.
    Scheme {
        marks: &[any("sig"), time("exp")],
        others: &[],
    },
    // nginx's secure_link, with the parameter names from its manual.
    Scheme {
        marks: &[any("md5"), time("expires")],
        others: &[],
    },
    // Web frameworks, and Docker Hub's own CDN.
    Scheme {
        marks: &[any("signature"), time("expires")],
        others: &[],
    },
    // Tokens of a person or a job: GitLab's, and those of RFC 6750.
    Scheme {
        marks: &[any("private_token")],
        others: &[],
    },
    Scheme {
        marks: &[any("job_token")],
        others: &[],
    },
    Scheme {
        marks: &[any("access_token")],
        others: &[],
    },
    // Generic signatures.
    Scheme {
        marks: &[any("Signature")],
        others: &["Expires"],
    },
    Scheme {
        marks: &[any("sig")],
        others: &[],
    },
];

const AZURE: &[&str] = &[
    "se", "sp", "spr", "sr", "st", "sv", "sip", "si", "ss", "srt", "sdd", "ses", "skoid", "sktid",
    "skt", "ske", "sks", "skv", "skdutid", "sduoid", "saoid", "suoid", "scid", "srh", "srq",
];

/// A parameter that indicates an unknown signing scheme. It remains part of the task id.
const UNKNOWN_SIGNATURE: &str = "signature";

/// The signing schemes found in a URL's query.
pub struct Signature {
    schemes: Vec<&'static Scheme>,
    is_unknown: bool,
}

impl Signature {
    /// Finds all matching schemes. A URL may be signed both for a CDN and for the store behind it.
    pub fn of(url: &Url) -> Self {
        let pairs: Vec<_> = url.query_pairs().collect();
        let has = |mark: &SignatureParam| {
            let mut found = pairs.iter().filter(|(name, _)| is_named(mark.name, name));
            found.any(|(_, value)| mark.value.fits(value))
        };
        let schemes = SCHEMES.iter();
        let is_theirs = |scheme: &&Scheme| scheme.marks.iter().all(has);
        Self {
            schemes: schemes.filter(is_theirs).collect(),
            is_unknown: has(&any(UNKNOWN_SIGNATURE)),
        }
    }

    /// Whether the URL is signed, and therefore a credential.
    pub const fn is_there(&self) -> bool {
        !self.schemes.is_empty() || self.is_unknown
    }

    /// Whether a parameter belongs to the signature and selects nothing.
    pub fn has(&self, parameter: &str) -> bool {
        self.schemes.iter().any(|scheme| {
            let marks = scheme.marks.iter().map(|mark| mark.name);
            let mut names = marks.chain(scheme.others.iter().copied());
            names.any(|name| is_named(name, parameter))
        })
    }
}

impl ValueFormat {
    fn fits(&self, value: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Time => is_time(value),
            Self::TimeAndHash => {
                let end = value.find(|letter: char| !letter.is_ascii_digit());
                end.is_some_and(|end| {
                    let (time, hash) = value.split_at(end);
                    time.len() == SECONDS_DIGITS
                        && hash.starts_with(['-', '_'])
                        && hash.len() > SHORTEST_HASH
                })
            }
            Self::StartsWith(front) => value.starts_with(front),
        }
    }
}

/// Decimal digits of the seconds since 1970, from 2001 to 2286.
const SECONDS_DIGITS: usize = 10;
/// The length of the shortest hash that a CDN accepts.
const SHORTEST_HASH: usize = 16;

fn is_time(value: &str) -> bool {
    let is_decimal = value.bytes().all(|byte| byte.is_ascii_digit());
    let is_hexadecimal = value.bytes().all(|byte| byte.is_ascii_hexdigit());
    match value.len() {
        8 => is_hexadecimal,
        SECONDS_DIGITS..=13 => is_decimal,
        _ => false,
    }
}

/// Whether `parameter` matches the table entry `known`.
fn is_named(known: &str, parameter: &str) -> bool {
    if known.bytes().any(|byte| byte.is_ascii_uppercase()) {
        known == parameter
    } else {
        known.eq_ignore_ascii_case(parameter)
    }
}

#[cfg(test)]
mod tests;
