//! Images, models, folders and files by name, with the hosts that hold them.
//!
//! Each host lists the first rows after a cursor. A merged page ends where the shortest page does, so its counts are exact.

mod file;
mod name_totals;
mod page;
mod query;
mod row;
mod version;

pub use self::file::{File, HiddenFile};
pub use self::name_totals::{Item, Kind};
pub use self::page::{Hidden, MAX_ROWS, Page};
pub use self::query::Query;
pub use self::version::Version;
