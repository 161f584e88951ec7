//! Divides the record's room, so that no kind of entry can crowd out another.
//!
//! Grants, blocks, jobs, settings, shares and removals each have a budget. A host refuses its own commands at a
//! budget's limit, but takes its members' entries up to three times as much, because each side of a partition may have
//! used the limit. Beyond that, an entry is valid only if those with earlier keys leave room. All hosts therefore leave
//! out the same entries, and take them back when there is room.

use std::fmt;

use crate::roles::{GRANT_PREFIX, SHARE_PREFIX};

const MIB: usize = 1024 * 1024;

/// The part of the record that an entry counts against.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BudgetCategory {
    /// Roles.
    Grants,
    /// Blocks.
    Blocks,
    /// Preheats and pins.
    Jobs,
    /// Settings.
    Settings,
    /// Users' shares.
    Shares,
    /// Removals, and the entries of later releases.
    Other,
}

impl BudgetCategory {
    /// All of them.
    pub const ALL: [Self; 6] = [
        Self::Grants,
        Self::Blocks,
        Self::Jobs,
        Self::Settings,
        Self::Shares,
        Self::Other,
    ];

    /// The budget of the entry with this key.
    pub fn of(key: &str) -> Self {
        match key.split_inclusive('/').next().unwrap_or_default() {
            GRANT_PREFIX => Self::Grants,
            "block/" => Self::Blocks,
            "job/" => Self::Jobs,
            "setting/" => Self::Settings,
            SHARE_PREFIX => Self::Shares,
            _ => Self::Other,
        }
    }

    /// The bytes up to which a host writes new entries.
    pub const fn limit(self) -> usize {
        match self {
            // Release 2059bc71 has 32 MiB for jobs, blocks and settings together.
            Self::Jobs => 24 * MIB,
            Self::Blocks | Self::Shares => 16 * MIB,
            Self::Other => 8 * MIB,
            Self::Grants => 4 * MIB,
            Self::Settings => MIB,
        }
    }

    /// The bytes up to which entries are valid. Both sides of a partition may have written up to the limit.
    pub const fn capacity(self) -> usize {
        self.limit() * 3
    }
}

impl fmt::Display for BudgetCategory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Grants => "roles",
            Self::Blocks => "blocks",
            Self::Jobs => "pins and preheats",
            Self::Settings => "settings",
            Self::Shares => "shares",
            Self::Other => "removals",
        })
    }
}
