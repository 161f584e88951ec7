//! Finds the endpoint and the credential of a store or hub where its own tools do: in variables, files and roles.
//!
//! It runs as whoever owns those: in `dfnode get` for a caller, and in the node for a [`NodeKey`].
//!
//! This crate is internal to dfnode and has no stable interface.

mod aws;
mod domain;
mod environment;
mod issuer_errors;
mod login;
mod node_keys;
mod path_expansion;
mod pod_secret;
mod providers;
#[cfg(test)]
mod tests;

pub use self::domain::registrable_domain;
pub use self::environment::LookupContext;
pub use self::login::{Login, Options};
pub use self::node_keys::{CredentialAndRoots, NodeKey, NodeKeys, User, without_key_reason};
pub use self::pod_secret::{apply_secret, secret_keys};
pub use self::providers::user_name;
