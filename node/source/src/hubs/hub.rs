//! The kinds of hubs and their defaults.

use url::Url;

/// A kind of hub.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hub {
    /// huggingface.co, and servers that imitate it.
    HuggingFace,
    /// modelscope.cn, and servers that imitate it.
    ModelScope,
}

impl Hub {
    pub(crate) fn of(url: &Url) -> Option<Self> {
        let all = [Self::HuggingFace, Self::ModelScope];
        all.into_iter().find(|hub| hub.name() == url.scheme())
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::HuggingFace => "hf",
            Self::ModelScope => "modelscope",
        }
    }

    pub(super) const fn default_endpoint(self) -> &'static str {
        match self {
            Self::HuggingFace => "huggingface.co",
            Self::ModelScope => "modelscope.cn",
        }
    }

    /// The branch that clients read unless they name another.
    pub const fn default_revision(self) -> &'static str {
        match self {
            Self::HuggingFace => "main",
            Self::ModelScope => "master",
        }
    }
}
