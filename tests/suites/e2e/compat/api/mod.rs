//! Every public item of the four library crates at ef1c14e, used as a program of that time may use it. `third_release`
//! adds the documented ones of 2059bc71, `fourth_release` those of b56eb0df, `fifth_release` those of 31c72291, and
//! `sixth_release` those of 7c31f878.
//!
//! The compiler is the judge: a missing name, another signature, a new field or a new variant fails the build. Mend the
//! library then, never these lists. Type parameters are checked with one type each.
#![allow(
    deprecated,
    elided_lifetimes_in_paths,
    unused_parens,
    unused_qualifications,
    clippy::all,
    clippy::pedantic,
    reason = "the signatures are given"
)]

/// Each constant has this type.
macro_rules! constants {
    ($($name:path: $type:ty;)*) => {
        $(const _: $type = $name;)*
    };
}

/// Both sides name the same type.
macro_rules! aliases {
    ($($alias:ty = $type:ty;)*) => {
        $(const _: Option<$alias> = None::<$type>;)*
    };
}

/// Each struct has exactly these fields, so that a literal can build it.
macro_rules! structs {
    ($($name:ident $(<$lifetime:lifetime>)? $(($($member:ty),*))? $({ $($field:ident: $type:ty),* $(,)? })?)*) => {$(
        $(const _: fn($($member),*) -> $name = $name;)?
        $(const _: () = {
            fn _build($($field: $type),*) -> impl Sized {
                $name { $($field),* }
            }
        };)?
    )*};
}

/// Each struct has these public fields, and may have others.
macro_rules! fields {
    ($($name:ty { $($field:tt: $type:ty),* $(,)? })*) => {
        $($(const _: fn(&mut $name, $type) = |this, value| this.$field = value;)*)*
    };
}

/// Each enum has these variants, and may have others.
macro_rules! variants {
    ($($name:ident { $($variant:ident $(($($member:ty),*))? $({ $($field:ident: $type:ty),* })?),* $(,)? })*) => {
        $($(variants!(@one $name $variant $(($($member),*))? $({ $($field: $type),* })?);)*)*
    };
    (@one $name:ident $variant:ident) => {
        const _: $name = $name::$variant;
    };
    (@one $name:ident $variant:ident ($($member:ty),*)) => {
        const _: fn($($member),*) -> $name = $name::$variant;
    };
    (@one $name:ident $variant:ident { $($field:ident: $type:ty),* }) => {
        const _: fn($($type),*) -> $name = |$($field),*| $name::$variant { $($field),* };
    };
}

/// Each enum has exactly these variants, so that a match needs no wildcard.
macro_rules! enums {
    ($($name:ident { $($variant:ident $(($($member:ty),*))? $({ $($field:ident: $type:ty),* })?),* $(,)? })*) => {$(
        variants!($name { $($variant $(($($member),*))? $({ $($field: $type),* })?),* });
        const _: fn(&$name) = |this| match this {
            $($name::$variant { .. } => {})*
        };
    )*};
}

/// Each type implements these traits, and also `Debug`, `Send`, `Sync` and `Unpin`.
macro_rules! traits {
    ($($type:ty: [$($bound:path),* $(,)?];)*) => {
        $(const _: () = {
            fn _bound() where $type: std::fmt::Debug + Send + Sync + Unpin $(+ $bound)* {}
        };)*
    };
}

/// Each function can be called like this. The future of an `async` one is `Send`.
macro_rules! functions {
    ($(in $owner:ty;)?) => {};
    ($(in $owner:ty;)? async fn $name:ident $(<$($life:lifetime),*>)? ($($argument:ident: $type:ty),* $(,)?)
        $(-> $output:ty)?; $($rest:tt)*) => {
        const _: () = {
            fn _call$(<$($life),*>)?($($argument: $type),*) -> impl Future<Output = ($($output)?)> + Send {
                $(<$owner>::)?$name($($argument),*)
            }
        };
        functions!($(in $owner;)? $($rest)*);
    };
    ($(in $owner:ty;)? const fn $name:ident $(<$($life:lifetime),*>)? ($($argument:ident: $type:ty),* $(,)?)
        $(-> $output:ty)?; $($rest:tt)*) => {
        const _: () = {
            const fn _call$(<$($life),*>)?($($argument: $type),*) $(-> $output)? {
                $(<$owner>::)?$name($($argument),*)
            }
        };
        functions!($(in $owner;)? $($rest)*);
    };
    ($(in $owner:ty;)? fn $name:ident $(<$($life:lifetime),*>)? ($($argument:ident: $type:ty),* $(,)?)
        $(-> $output:ty)?; $($rest:tt)*) => {
        const _: () = {
            fn _call$(<$($life),*>)?($($argument: $type),*) $(-> $output)? {
                $(<$owner>::)?$name($($argument),*)
            }
        };
        functions!($(in $owner;)? $($rest)*);
    };
}

/// Like `functions`, for those of a type. `this` is the receiver.
macro_rules! methods {
    ($(impl $owner:ty { $($function:tt)* })*) => {
        $(functions!(in $owner; $($function)*);)*
    };
}

mod control;
mod discovery;
mod fifth_release;
mod first_release;
mod fourth_release;
mod get;
mod gossip;
mod keys;
mod node;
mod outbound;
mod proxy;
mod sixth_release;
mod source;
mod store;
mod third_release;
mod tracker;
mod transport;
mod utilities;

/// Implements each public trait with its required methods alone.
#[derive(Clone)]
struct Stub;
const _: Stub = Stub;

#[test]
fn the_counters_macro_declares_rows() {
    dfnode_node::counters! {
        struct Stats {
            hits: "hits" => "Requests that were answered",
        }
    }
    let stats = Stats::default();
    stats.hits.add(2);
    assert_eq!(stats.rows(), [("hits", "Requests that were answered", 2)]);
}
