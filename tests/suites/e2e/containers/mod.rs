//! Real container engines that pull through the proxy.

mod authorization;
mod drain;
mod layers;
mod lazy;
mod one_copy;
mod pass_through;
mod pull_faults;
mod pulls;
mod setup;
mod shared_images;
mod soak;
