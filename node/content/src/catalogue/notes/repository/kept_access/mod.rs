//! The notes of pins that keep access alive. [`dfnode_api::access::kept_access`] has the rule.
//!
//! Such a pin carries a term, and has its other notes under [names of their own](super::Topic::of_pins), which only an
//! admitted caller's search reads. While a repository has a term, hosts note which files its hub gives to each token.
//!
//! - `pin_terms` has what a pin says, and `token` the notes about one token.
//! - `inherited_grants` says which files a pin shares with earlier ones.
//! - `granting` writes those notes, and `outage_check` reads them during an outage.

mod granting;
mod inherited_grants;
mod outage_check;
mod pin_terms;
mod token;

pub(crate) use self::granting::PendingAccessPin;
