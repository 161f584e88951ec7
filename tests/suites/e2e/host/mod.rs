//! A node on its host: settings, users, restrictions and `doctor`.

mod configuration;
mod doctor;
mod multi_user;
mod no_home;
mod restricted;
mod user_namespace;
