//! Container images: their names, their manifests, users' logins, and the reader that finds their parts.

mod login;
pub(crate) mod manifest;
mod name;
mod platform;
mod reader;
pub mod shared;
mod stored_logins;

pub use self::login::RegistryLogin;
pub use self::manifest::{ImagePart, listed as listed_parts};
pub use self::name::{DOCKER_HUB, ImageName, ParseImageError};
pub use self::reader::ImageReader;
pub use self::stored_logins::LoginSearchResult;
