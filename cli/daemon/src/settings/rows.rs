//! What a row of the table of settings declares.

/// When a changed setting takes effect, and who may change it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReloadScope {
    /// The row belongs to the command line or to the file, but sets nothing in the node.
    NoSetting,
    /// The host sets it, and a change needs a restart.
    Restart,
    /// The host sets it, and a reload applies it.
    LiveOnHost,
    /// A reload applies it, and operators can also set it for the whole cluster. This is not for a setting that names a
    /// host's files or its role, or where its credentials and requests go.
    LiveInCluster,
}

pub(super) fn is_unset<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Declares `NodeArgs` from the rows.
macro_rules! settings {
    ($($(#[$($attribute:tt)+])+ $name:ident: $outer:ident<$($inner:ty),+> $(= $default:expr)?, $scope:ident;)+) => {
        /// All settings of a node. Each is optional; `config print` shows the defaults.
        #[derive(Debug, Clone, Default, PartialEq, Args, Serialize, Deserialize)]
        #[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
        #[command(next_help_heading = "Node")]
        pub struct NodeArgs {
            $(
                $(#[$($attribute)+])+
                #[serde(skip_serializing_if = "is_unset")]
                pub $name: $outer<$($inner),+>,
            )+
        }

        impl NodeArgs {
            /// The name and the scope of each row.
            pub(super) const ROWS: &[(&str, ReloadScope)] = &[$((stringify!($name), ReloadScope::$scope)),+];

            /// The defaults that the rows name.
            pub fn constant_defaults() -> Self {
                Self { $($($name: Some($default),)?)+ ..Self::default() }
            }
        }
    };
}
pub(super) use settings;
