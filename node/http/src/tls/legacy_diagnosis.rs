//! Diagnoses servers that reject all safe TLS parameters.
//!
//! Such a server only reports "handshake failure". A second `ClientHello` with legacy versions and cipher suites makes
//! it reveal its version, cipher suite and certificate.

use std::time::Duration;

use dfnode_base::ambient;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use x509_parser::oid_registry::OID_NIST_EC_P521;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::NO_CERTIFICATE;
use crate::client::HttpClient;
use crate::origin::Authority;

/// Timeout for the whole diagnosis.
const LIMIT: Duration = Duration::from_secs(3);
/// Maximum number of handshake bytes read.
const MAX_ANSWER_BYTES: usize = 64 * 1024;
/// Maximum payload of a TLS record.
const MAX_RECORD_BYTES: usize = 1 << 14;

const HANDSHAKE: u8 = 22;
const SERVER_HELLO: u8 = 2;
const CERTIFICATE: u8 = 11;
const KEY_EXCHANGE: u8 = 12;
const CERTIFICATE_REQUEST: u8 = 13;
const HELLO_DONE: u8 = 14;

/// Supported cipher suites, then legacy ones, each in order of preference.
const SAFE_SUITES: &[u16] = &[0xc02b, 0xc02f, 0xc02c, 0xc030, 0xcca9, 0xcca8];
const OLD_SUITES: &[(u16, &str)] = &[
    (0x009e, "DHE_RSA_WITH_AES_128_GCM_SHA256"),
    (0x009f, "DHE_RSA_WITH_AES_256_GCM_SHA384"),
    (0xc023, "ECDHE_ECDSA_WITH_AES_128_CBC_SHA256"),
    (0xc024, "ECDHE_ECDSA_WITH_AES_256_CBC_SHA384"),
    (0xc027, "ECDHE_RSA_WITH_AES_128_CBC_SHA256"),
    (0xc028, "ECDHE_RSA_WITH_AES_256_CBC_SHA384"),
    (0xc009, "ECDHE_ECDSA_WITH_AES_128_CBC_SHA"),
    (0xc00a, "ECDHE_ECDSA_WITH_AES_256_CBC_SHA"),
    (0xc013, "ECDHE_RSA_WITH_AES_128_CBC_SHA"),
    (0xc014, "ECDHE_RSA_WITH_AES_256_CBC_SHA"),
    (0x0067, "DHE_RSA_WITH_AES_128_CBC_SHA256"),
    (0x006b, "DHE_RSA_WITH_AES_256_CBC_SHA256"),
    (0x0033, "DHE_RSA_WITH_AES_128_CBC_SHA"),
    (0x0039, "DHE_RSA_WITH_AES_256_CBC_SHA"),
    (0x009c, "RSA_WITH_AES_128_GCM_SHA256"),
    (0x009d, "RSA_WITH_AES_256_GCM_SHA384"),
    (0x003c, "RSA_WITH_AES_128_CBC_SHA256"),
    (0x003d, "RSA_WITH_AES_256_CBC_SHA256"),
    (0x002f, "RSA_WITH_AES_128_CBC_SHA"),
    (0x0035, "RSA_WITH_AES_256_CBC_SHA"),
    (0x000a, "RSA_WITH_3DES_EDE_CBC_SHA"),
    (0x0005, "RSA_WITH_RC4_128_SHA"),
];
/// X25519, P-256, P-384, P-521.
const CURVES: &[u16] = &[29, 23, 24, P521];
const P521: u16 = 25;
/// RSA (PSS, then PKCS#1) and ECDSA, with SHA-2 and SHA-1.
const SIGNATURES: &[u16] = &[
    0x0804, 0x0805, 0x0806, 0x0401, 0x0501, 0x0601, 0x0403, 0x0503, 0x0603, 0x0201, 0x0203,
];

/// The parameters that the server chose.
#[derive(Debug, Default, PartialEq, Eq)]
struct ChosenParameters {
    version: u16,
    suite: u16,
    has_p521_key: bool,
    curve: Option<u16>,
    wants_certificate: bool,
}

/// Probes `host` and explains to the user why its TLS is unsupported. Returns `None` if the probe is inconclusive.
pub(crate) async fn explain(client: &HttpClient, host: &Authority) -> Option<String> {
    let answer = timeout(LIMIT, send_hello(client, host)).await.ok()??;
    read_offer(&answer)?.explain()
}

async fn send_hello(client: &HttpClient, host: &Authority) -> Option<Vec<u8>> {
    let mut stream = client.tunnel(host, &hyper::HeaderMap::new()).await.ok()?;
    stream.write_all(&client_hello(host.host())).await.ok()?;
    stream.flush().await.ok()?;
    let mut answer = Vec::new();
    // Handshake messages may be split across records at any point.
    loop {
        let mut head = [0; 5];
        if stream.read_exact(&mut head).await.is_err() || head[0] != HANDSHAKE {
            return Some(answer);
        }
        let length = usize::from(u16::from_be_bytes([head[3], head[4]]));
        if length > MAX_RECORD_BYTES || answer.len() + length > MAX_ANSWER_BYTES {
            return Some(answer);
        }
        let start = answer.len();
        answer.resize(start + length, 0);
        stream.read_exact(&mut answer[start..]).await.ok()?;
        if messages(&answer).any(|(kind, _)| kind == HELLO_DONE) {
            return Some(answer);
        }
    }
}

impl ChosenParameters {
    fn explain(&self) -> Option<String> {
        let version = match self.version {
            0x0303 => "TLS 1.2",
            0x0302 => "TLS 1.1",
            0x0301 => "TLS 1.0",
            _ => "SSL 3",
        };
        let old = OLD_SUITES.iter().find(|(suite, _)| *suite == self.suite);
        let has = match old {
            _ if self.has_p521_key => {
                return Some(
                    "its certificate has a key on the curve P-521, which dfnode cannot check; have the server use one \
                     with an RSA, P-256 or P-384 key"
                        .to_owned(),
                );
            }
            _ if self.curve == Some(P521) => {
                return Some(
                    "the server exchanges keys on the curve P-521 alone, which dfnode does not know; have it allow X25519 \
                     or P-256 as well"
                        .to_owned(),
                );
            }
            Some((_, name)) => format!("{version} with the cipher suite TLS_{name}"),
            None if self.version < 0x0303 => version.to_owned(),
            None => return self.wants_certificate.then(|| NO_CERTIFICATE.to_owned()),
        };
        Some(format!(
            "the best that the server offers is {has}, which is no longer safe; have the \
             server allow TLS 1.3, or TLS 1.2 with ECDHE and AES-GCM or ChaCha20"
        ))
    }
}

/// Parses handshake messages. Returns `None` without a valid `ServerHello`.
fn read_offer(answer: &[u8]) -> Option<ChosenParameters> {
    let mut offer = None;
    for (kind, body) in messages(answer) {
        match (kind, &mut offer) {
            (SERVER_HELLO, None) => {
                // Version, 32 random bytes, the session's id with its length, the suite.
                let session = usize::from(*body.get(34)?);
                offer = Some(ChosenParameters {
                    version: number(body, 0)?,
                    suite: number(body, 35 + session)?,
                    ..ChosenParameters::default()
                });
            }
            (CERTIFICATE, Some(offer)) => {
                // Skip the lengths of the chain and of its first certificate, three bytes each.
                let first = body.get(6..).unwrap_or_default();
                offer.has_p521_key = has_p521_key(first);
            }
            // A named curve.
            (KEY_EXCHANGE, Some(offer)) if body.first() == Some(&3) => {
                offer.curve = number(body, 1);
            }
            (CERTIFICATE_REQUEST, Some(offer)) => offer.wants_certificate = true,
            _ => {}
        }
    }
    offer
}

fn has_p521_key(certificate: &[u8]) -> bool {
    X509Certificate::from_der(certificate).is_ok_and(|(_, certificate)| {
        let algorithm = &certificate.public_key().algorithm;
        let curve = algorithm.parameters.as_ref();
        curve.is_some_and(|curve| curve.as_oid().is_ok_and(|curve| curve == OID_NIST_EC_P521))
    })
}

fn number(bytes: &[u8], at: usize) -> Option<u16> {
    let bytes = bytes.get(at..at + 2)?;
    Some(u16::from_be_bytes([bytes[0], bytes[1]]))
}

/// Iterates over the type and body of each complete handshake message in `bytes`.
fn messages(mut bytes: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let [kind, high, middle, low, rest @ ..] = bytes else {
            return None;
        };
        let length = u32::from_be_bytes([0, *high, *middle, *low]);
        let (body, rest) = rest.split_at_checked(usize::try_from(length).ok()?)?;
        bytes = rest;
        Some((*kind, body))
    })
}

/// Builds a `ClientHello` for any TLS version up to 1.2.
fn client_hello(host: &str) -> Vec<u8> {
    let mut extensions = Vec::new();
    if host.parse::<std::net::IpAddr>().is_err() {
        let name = with_length(host.trim_end_matches('.').as_bytes());
        let entry = [&[0], &name[..]].concat();
        extend(&mut extensions, 0, &with_length(&entry));
    }
    extend(&mut extensions, 10, &with_length(&list(CURVES)));
    extend(&mut extensions, 11, &[1, 0]);
    extend(&mut extensions, 13, &with_length(&list(SIGNATURES)));

    let old = OLD_SUITES.iter().map(|(suite, _)| *suite);
    let suites: Vec<u16> = SAFE_SUITES.iter().copied().chain(old).collect();
    let mut hello = vec![3, 3];
    hello.extend_from_slice(&ambient::random_bytes::<32>());
    // No session.
    hello.push(0);
    hello.extend(with_length(&list(&suites)));
    // No compression.
    hello.extend([1, 0]);
    hello.extend(with_length(&extensions));

    // Message type and three-byte length.
    let message = [&[1, 0], &with_length(&hello)[..]].concat();
    [&[HANDSHAKE, 3, 1], &with_length(&message)[..]].concat()
}

fn extend(extensions: &mut Vec<u8>, kind: u8, body: &[u8]) {
    extensions.extend([0, kind]);
    extensions.extend(with_length(body));
}

fn list(numbers: &[u16]) -> Vec<u8> {
    numbers
        .iter()
        .flat_map(|number| number.to_be_bytes())
        .collect()
}

/// Prefixes `bytes` with a two-byte length, which suffices for every field here.
fn with_length(bytes: &[u8]) -> Vec<u8> {
    let length = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    [&length.to_be_bytes(), bytes].concat()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Builds the handshake of a server that picks `version` and `suite`.
    fn old_server(version: u16, suite: u16) -> Vec<u8> {
        let mut hello = version.to_be_bytes().to_vec();
        hello.extend([7; 32]);
        hello.extend([2, 9, 9]);
        hello.extend(suite.to_be_bytes());
        hello.push(0);
        let length = u8::try_from(hello.len()).unwrap();
        [
            &[SERVER_HELLO, 0, 0, length],
            &hello[..],
            &[HELLO_DONE, 0, 0, 0],
        ]
        .concat()
    }

    #[test]
    fn an_old_server_is_described() {
        let says = |version, suite| read_offer(&old_server(version, suite)).unwrap().explain();
        let old = says(0x0303, 0x002f).unwrap();
        assert!(
            old.contains("TLS 1.2 with the cipher suite TLS_RSA_WITH_AES_128_CBC_SHA,"),
            "{old}"
        );
        let older = says(0x0301, 0xc014).unwrap();
        assert!(
            older.contains("TLS 1.0 with the cipher suite TLS_ECDHE_RSA"),
            "{older}"
        );
        assert_eq!(says(0x0303, SAFE_SUITES[0]), None);
    }

    proptest! {
        #[test]
        fn no_answer_panics(answer in proptest::collection::vec(any::<u8>(), 0..200), at in 0_usize..50, byte: u8) {
            let _ = read_offer(&answer);
            let mut broken = old_server(0x0303, 0x002f);
            let place = at % broken.len();
            broken[place] = byte;
            let _ = read_offer(&broken).map(|offer| offer.explain());
        }
    }
}
