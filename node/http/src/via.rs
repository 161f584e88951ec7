//! The `Via` header, by which a node recognizes its own requests and those of other nodes.

use dfnode_base::ambient;
use hyper::header::{HeaderMap, HeaderValue, VIA};

/// The prefix of every node's id.
const PREFIX: &str = "dfnode-";

/// A node's id in `Via`. It is random, and differs for each start.
#[derive(Debug)]
pub struct Via(String);

impl Default for Via {
    fn default() -> Self {
        Self(format!("{PREFIX}{:016x}", ambient::seed()))
    }
}

impl Via {
    /// Whether any node has sent or forwarded the request with these headers.
    pub fn has_any_node(headers: &HeaderMap) -> bool {
        nodes(headers).next().is_some()
    }

    /// Whether this node has sent or forwarded the request with these headers.
    pub fn is_in(&self, headers: &HeaderMap) -> bool {
        nodes(headers).any(|id| id == self.0)
    }

    /// Adds this node, unless it is listed already.
    pub fn add_to(&self, headers: &mut HeaderMap) {
        if !self.is_in(headers)
            && let Ok(hop) = HeaderValue::try_from(hop(&self.0))
        {
            headers.append(VIA, hop);
        }
    }

    /// Returns the header's value for a CONNECT on behalf of a request with these headers.
    pub(super) fn after(&self, headers: &HeaderMap) -> String {
        let hops: Vec<_> = nodes(headers).chain([self.0.as_str()]).map(hop).collect();
        hops.join(", ")
    }
}

fn hop(id: &str) -> String {
    format!("1.1 {id}")
}

fn nodes(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let values = headers.get_all(VIA).iter();
    values
        .filter_map(|via| via.to_str().ok())
        .flat_map(|via| via.split(','))
        .filter_map(|hop| hop.split_whitespace().nth(1))
        .filter(|id| id.starts_with(PREFIX))
}
