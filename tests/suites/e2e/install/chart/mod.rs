//! The Helm chart: what it renders, and its pods on lab hosts.

mod helm;
mod pod;
mod rendering;
mod rollout;
