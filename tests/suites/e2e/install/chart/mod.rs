//! The Helm chart: what it renders, and its life in a real Kubernetes.

mod cluster;
mod helm;
mod rendering;
