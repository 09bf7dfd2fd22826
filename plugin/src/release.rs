//! The release that this plugin belongs to. Its users have no source tree, so they get Helm commands and links.

/// The speaker's image, as `REGISTRY/ferrolb-speaker:VERSION`. `cargo xtask dist` and the release workflow set it.
pub(crate) const IMAGE: Option<&str> = option_env!("FERROLB_RELEASED_IMAGE");

/// The repository's URL, which is empty until `cargo xtask publish` sets it.
const SOURCE_URL: &str = env!("CARGO_PKG_REPOSITORY");

#[derive(Clone, Copy, Debug)]
pub(crate) struct Release {
    /// The host and path of the images and the chart.
    pub(crate) registry: &'static str,
    pub(crate) version: &'static str,
}

impl Release {
    /// Returns `None` in a source build.
    pub(crate) fn of_this_plugin() -> Option<Self> {
        Self::of_image(IMAGE?)
    }

    pub(crate) fn of_image(image: &'static str) -> Option<Self> {
        let (registry, version) = image.rsplit_once("/ferrolb-speaker:")?;
        Some(Self { registry, version })
    }

    pub(crate) fn chart(self) -> String {
        format!("oci://{}/charts/ferrolb", self.registry)
    }
}

/// In a released plugin, turns paths such as `docs/k3s.md` into links to the manual of its version.
pub(crate) fn link_pages(text: &str) -> String {
    match Release::of_this_plugin() {
        Some(release) if !SOURCE_URL.is_empty() => {
            prefix_pages(text, &format!("{SOURCE_URL}/blob/v{}/", release.version))
        }
        _ => text.to_owned(),
    }
}

fn prefix_pages(text: &str, base: &str) -> String {
    let mut linked = String::new();
    for word in text.split_inclusive([' ', '(']) {
        if word.starts_with("docs/") && word.contains(".md") {
            linked += base;
        }
        linked += word;
    }
    linked
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_only_paths_of_pages_and_only_once() {
        let text = "docs/a.md, see docs/b.md#c (docs/d.md). Service docs/web in mydocs/e.md";
        let expected = "X/docs/a.md, see X/docs/b.md#c (X/docs/d.md). Service docs/web in mydocs/e.md";
        assert_eq!(prefix_pages(text, "X/"), expected);
        assert_eq!(prefix_pages(expected, "X/"), expected);
    }
}
