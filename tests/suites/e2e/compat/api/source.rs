//! `dfnode_node::source`.

use std::error::Error;
use std::fmt::Display;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use dfnode_node::get::ContentName;
use dfnode_node::limits::Limiter;
use dfnode_node::outbound::{TrustError, UnusableProxy};
use dfnode_node::source::{
    Confirmed, HeadAt, Held, Patience, Redacted, Source, SourceConfig, SourceEvent, SourceRead,
    SourceRequest, SourceSetupError, UnknownScheme, check_scheme, held, in_ascii, is_chosen,
    is_credentialed, leave_origin, named_version, validated_version,
};
use dfnode_tracker::{Extent, Freshness, SourceFailure, SourceHead, VersionId};
use hyper::HeaderMap;
use hyper::http::{HeaderValue, StatusCode};
use url::Url;

structs! {
    Redacted<'static>(&'static Url)
    UnknownScheme { scheme: String }
    Patience { connect: Duration, answer: Duration, silence: Duration, stall: Duration }
    SourceConfig {
        cacert: Vec<Vec<u8>>, proxy: Option<Url>, direct: Vec<String>, patience: Patience, user_agent: String,
    }
    SourceRequest {
        url: Url, headers: Vec<(String, String)>, extent: Extent, from: u64, plain: bool, cacert: Option<Vec<u8>>,
        content: Option<ContentName>, limits: Vec<Limiter>,
    }
    HeadAt { head: SourceHead, offset: u64, is_chosen: bool }
    Confirmed { freshness: Freshness, is_chosen: bool }
}

enums! {
    SourceSetupError { Trust(TrustError), Proxy(UnusableProxy) }
    Held { Whole { length: Option<u64> }, Part { first: u64, last: u64, total: Option<u64> }, Empty, Unclear, Nothing }
    SourceEvent { Head(HeadAt), Bytes(Bytes), Unchanged(Confirmed), End(Result<u64, SourceFailure>) }
}

traits! {
    SourceSetupError: [Error, From<TrustError>, From<UnusableProxy>];
    Held: [Copy, Eq];
    Redacted<'static>: [Copy, Display];
    UnknownScheme: [Clone, Eq, Error];
    Patience: [Copy, Default, Eq];
    SourceConfig: [Clone, Default];
    SourceRequest: [Clone];
    SourceEvent: [Clone, Eq];
    HeadAt: [Clone, Eq];
    Confirmed: [Copy, Eq];
    Source: [Clone];
    SourceRead: [];
}

functions! {
    fn is_chosen(answer: &HeaderMap, own: &[(String, String)]) -> bool;
    fn named_version(headers: &HeaderMap) -> Option<VersionId>;
    fn validated_version(headers: &HeaderMap, length: u64) -> Option<VersionId>;
    fn is_credentialed(url: &Url, headers: &[(String, String)]) -> bool;
    fn leave_origin(headers: &mut HeaderMap);
    fn held(status: StatusCode, headers: &HeaderMap) -> Held;
    fn check_scheme(url: &Url) -> Result<(), UnknownScheme>;
    fn in_ascii(location: &HeaderValue) -> String;
}

methods! {
    impl Held {
        const fn is_everything(this: &Held) -> bool;
        const fn total(this: &Held) -> Option<u64>;
    }
    impl Source {
        fn new(config: &SourceConfig) -> Result<Source, SourceSetupError>;
        fn read(this: &Source, request: SourceRequest) -> SourceRead;
        async fn sample(this: &Source, request: &SourceRequest, range: Range<u64>) -> Result<Bytes, SourceFailure>;
        fn is_exhausted(this: &Source, request: &SourceRequest) -> bool;
    }
    impl SourceRead {
        async fn next(this: &mut SourceRead) -> Option<SourceEvent>;
    }
}
