//! A database whose end cannot panic.

use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// redb commits once more when it closes, and can panic there on a corrupt file. The file is then as after a crash.
#[derive(Debug)]
pub(super) struct Database(Option<redb::Database>);

impl From<redb::Database> for Database {
    fn from(database: redb::Database) -> Self {
        Self(Some(database))
    }
}

impl Deref for Database {
    type Target = redb::Database;

    fn deref(&self) -> &Self::Target {
        self.0.as_ref().expect("only the drop takes it")
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        let _ = catch_unwind(AssertUnwindSafe(|| drop(self.0.take())));
    }
}
