//! Finds the endpoint and the credential of a store or hub where its own tools do: in variables, files and roles.
//!
//! It runs as whoever owns those: in `dfnode get` for a caller, and in the node for a [`NodeKey`].
//!
//! This crate is internal to dfnode and has no stable interface.

mod environment;
mod hub_folders;
mod login;
mod node_keys;
mod providers;
#[cfg(test)]
mod tests;

pub use self::environment::Environment;
pub use self::login::{Login, Options};
pub use self::node_keys::{NodeKey, NodeKeys, User};
pub use self::providers::user_name;
