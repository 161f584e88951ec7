//! `dfnode_node::get`.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use dfnode_node::get::{
    Auth, ByteStream, Claim, Fetch, GetError, GetRequest, GetSummary, NO_VALIDATOR,
    check_header_count,
};
use dfnode_node::outbound::Allowlist;
use dfnode_tracker::VersionId;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use url::Url;

constants! {
    NO_VALIDATOR: VersionId;
}

variants! {
    Auth {
        Basic { user: String, password: String }, Bearer { token: String },
        Key { id: String, secret: String, token: Option<String>, region: Option<String> }, Query { parameters: String },
        Certificate { pem: String, with: Option<Box<Auth>> },
    }
}

traits! {
    Auth: [Clone, DeserializeOwned, Eq, Serialize];
    Claim: [Clone, Eq];
    Fetch: [Clone, Deref<Target = GetRequest>, DerefMut, DeserializeOwned, Eq, From<GetRequest>, Serialize];
}

functions! {
    fn check_header_count(headers: &[(String, String)]) -> Result<(), GetError>;
}

methods! {
    impl Auth {
        fn to_header(this: &Auth) -> Option<(&'static str, String)>;
    }
    impl ByteStream {
        const fn follow_equal_versions(this: &mut ByteStream);
    }
    impl Claim {
        fn response_for(this: &Claim, lease: u64) -> Option<impl Sized>;
        const fn response(this: &Claim) -> &impl Sized;
        const fn began(this: &Claim) -> Instant;
        fn end(this: &Claim);
    }
    impl Fetch {
        fn has_credentials(this: &Fetch) -> bool;
        fn new(url: Url) -> Fetch;
        fn with_auth(this: Fetch, auth: Auth) -> Fetch;
        fn with_allowlist(this: Fetch, allowlist: Option<Arc<Allowlist>>) -> Fetch;
        const fn allowlist(this: &Fetch) -> Option<&Arc<Allowlist>>;
        fn after(this: Fetch, url: Url) -> Fetch;
        fn with_url(this: Fetch, url: Url) -> Fetch;
        const fn auth(this: &Fetch) -> Option<&Auth>;
        fn to_get_request(this: &Fetch) -> Option<GetRequest>;
    }
    impl GetSummary {
        fn is_unconfirmed(this: &GetSummary) -> bool;
    }
}
