//! The proxy's counters. A line added here appears in `/metrics`.

dfnode_node::counters! {
    /// Totals of all connections since the proxy started.
    pub(crate) struct Stats {
        connections: "proxy_connections" => "Connections that clients made to the proxy",
        refused: "proxy_connections_refused" => "Connections refused at the connection limit",
        tunnels: "proxy_tunnels" => "TLS connections tunnelled without interception",
        opened: "proxy_intercepted" => "TLS connections intercepted",
        rejected: "proxy_leaf_rejected" => "Clients that did not trust the proxy's certificate",
        requests: "proxy_requests" => "Requests that the proxy saw",
        failures: "proxy_upstream_failures" => "Requests that no upstream answered",
        blobs: "proxy_shared" => "Responses served by the node",
        blob_bytes: "proxy_shared_bytes" => "Response bytes served by the node",
        fallbacks: "proxy_fallbacks" => "Responses that fell back to the upstream, in whole or in part",
        fallback_bytes: "proxy_fallback_bytes" => "Bytes read from upstreams during failover",
        authorisations: "proxy_authorisations" => "Authorization checks sent to upstreams",
        refusals: "proxy_refusals" => "Authorization checks that were refused",
        outage_responses: "proxy_outage_responses" => "Responses given in the place of a registry that is down or busy",
        tokens_shared: "proxy_tokens_shared" => "Token requests that waited for the answer to an identical one",
        connection_logins: "proxy_connection_logins" => "Requests relayed unshared because of an NTLM or Negotiate login",
    }
}
