//! The servers that tests download from, and an upstream proxy.
//!
//! | module | runs on | for |
//! |---|---|---|
//! | [`origin`] | a lab host | a real nginx, whose log counts the copies |
//! | [`fault_source`] | a lab host | one fault per path |
//! | [`quiet_server`] | a lab host | names, and responses that come late |
//! | [`squid`] | a lab host | a company's proxy |
//! | [`scripted`] | loopback | responses written byte by byte |
//! | [`counting`] | loopback, async | files that change and need passwords, with counters |

pub mod counting;
pub mod fault_source;
pub mod origin;
pub mod quiet_server;
pub mod scripted;
pub mod squid;
