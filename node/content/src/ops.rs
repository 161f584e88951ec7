//! The rows of the node's table of operations that the proxy answers and the view of the cluster asks for.

use crate::registry::images::{ImagePart, ListImageParts};
use crate::upstream::{ListUnshared, Unshared};

dfnode_node::operations! {
    "proxy-unshared":    ListUnshared   => Vec<Unshared>,  Use;
    "proxy-image-parts": ListImageParts => Vec<ImagePart>, Manage;
}
