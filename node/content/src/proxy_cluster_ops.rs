//! The rows of the node's table of operations with which the proxy and the cluster ask each other.

use crate::image::shared::{SharedImage, SharedImageQuery};
use crate::registry::image_notes::{ImagePart, ListImageParts};
use crate::upstream::{ListUnshared, Unshared};

dfnode_node::operations! {
    "proxy-unshared":    ListUnshared   => Vec<Unshared>,  Use;
    "proxy-image-parts": ListImageParts => Vec<ImagePart>, Manage;
    "find-images":       SharedImageQuery => Result<Vec<SharedImage>, String>, Use;
}
