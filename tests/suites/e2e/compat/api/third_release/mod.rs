//! The documented items that 2059bc71 has and ef1c14e lacks.

mod get;
mod node;
mod ops;
mod parts;
mod proxy;
mod tracker;
