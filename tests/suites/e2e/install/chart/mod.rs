//! The Helm chart: what it renders, and its life in a real Kubernetes.

/// Names each function of a list. They have the caller's type `Step`.
macro_rules! named {
    ($($step:path),* $(,)?) => { [$((stringify!($step), $step as Step)),*] };
}

mod chapter;
mod cluster;
mod helm;
mod platforms;
mod rendering;
mod volumes;
