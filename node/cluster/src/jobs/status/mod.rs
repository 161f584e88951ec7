//! How far a job is, on this host and on the others.

pub(super) mod background_survey;
pub(super) mod forecast;
pub(crate) mod health_findings;
pub(super) mod local;
pub(super) mod local_presence;
pub(super) mod private_model_visibility;
pub(super) mod progress;
pub(super) mod stalls;
pub(super) mod survey;
pub(super) mod view;
