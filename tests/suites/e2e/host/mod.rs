//! A node on its host: settings, users, restrictions and `doctor`.

mod configuration;
mod doctor;
mod multi_user;
mod no_home;
mod reload;
mod restricted;
mod user_namespace;
