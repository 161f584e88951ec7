//! A node on its host: settings, users, restrictions, pods and `doctor`.

mod allowlists;
mod configuration;
mod daemon;
mod doctor;
mod exec;
mod multi_user;
mod no_home;
mod pods;
mod reload;
mod restricted;
mod user_namespace;
