//! The names of shared images. `dfnode.invalid/REPOSITORY:TAG` is the share `dfnode.invalid/REPOSITORY/TAG`.
//!
//! A name keeps only three versions, so each tag is a name of its own. The label of a version is its manifest's digest.

pub use dfnode_base::IMAGE_REGISTRY;

use crate::share::{Name, Target, VersionLabel};

/// Stands for the tag of an image that is named by its digest. As in engines, a digest makes any tag irrelevant.
const ANY_TAG: &str = "sha256";

impl Name {
    /// The repository and the tag, if it is the name of an image.
    pub fn image(&self) -> Option<(&str, &str)> {
        let rest = self.as_str().strip_prefix(IMAGE_REGISTRY)?;
        rest.strip_prefix('/')?.rsplit_once('/')
    }

    /// Whether both are tags of one repository.
    pub fn is_of_same_repository(&self, other: &Self) -> bool {
        let both = self.image().zip(other.image());
        both.is_some_and(|(one, other)| one.0 == other.0)
    }
}

impl VersionLabel {
    /// The digest that it is in the name of an image.
    pub fn digest(&self) -> String {
        format!("sha256:{self}")
    }
}

impl Target {
    /// The share of an image, by its tag or digest.
    ///
    /// # Errors
    /// If no share can have that name.
    pub fn of_image(repository: &str, reference: &str) -> Result<Self, String> {
        let name = |tag| {
            let name = format!("{IMAGE_REGISTRY}/{repository}/{tag}").parse::<Name>();
            name.map_err(|_| {
                "the name of a shared image has at most 113 characters with its tag, which begins with a letter or digit"
            })
        };
        match reference.split_once(':') {
            None => Ok(Self::Name(name(reference)?)),
            Some((ANY_TAG, digits)) => Ok(Self::Labelled(name(ANY_TAG)?, digits.parse()?)),
            Some(_) => Err("a shared image has a digest of SHA-256".to_owned()),
        }
    }

    /// Its name for engines, if it is an image.
    pub fn image(&self) -> Option<String> {
        let (Self::Name(name) | Self::Labelled(name, _)) = self else {
            return None;
        };
        let (repository, tag) = name.image()?;
        Some(match self {
            Self::Labelled(_, label) => {
                format!("{IMAGE_REGISTRY}/{repository}@{}", label.digest())
            }
            Self::Name(_) | Self::Address(_) => format!("{IMAGE_REGISTRY}/{repository}:{tag}"),
        })
    }
}

/// The name of the image if `text` is the URL of its share, and else `text`.
pub fn shown(text: &str) -> String {
    let target = text.contains("://").then(|| text.parse::<Target>().ok());
    let image = target.flatten().and_then(|it| it.image());
    image.unwrap_or_else(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_keeps_its_name_in_a_share() {
        let digest = format!("sha256:{}", "ab".repeat(32));
        for (reference, end) in [("V1.2_x", ":V1.2_x"), (&digest, &format!("@{digest}"))] {
            let url = Target::of_image("team/app", reference).unwrap().url();
            assert_eq!(shown(url.as_str()), format!("dfnode.invalid/team/app{end}"));
        }
        for other in ["dfnode://images/app/1", "dfnode://dfnode.invalid.x/app/1"] {
            assert_eq!(shown(other), other);
        }
        assert!(Target::of_image(&"a".repeat(111), "1").is_ok());
        for (repository, tag) in [(&*"a".repeat(112), "1"), ("a", "_1"), ("a", "md5:1")] {
            assert!(Target::of_image(repository, tag).is_err(), "{tag}");
        }
    }
}
