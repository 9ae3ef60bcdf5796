//! The examples reuse the crates that were compiled for the server.
//!
//! `cargo run --example` also enables the features that dev-dependencies of the default members ask for. A single
//! further feature of a crate like tokio makes cargo compile nearly everything a second time.

use std::collections::BTreeSet;

use crate::tidy::Violation;

/// No example depends on this package, so tests may enable its features.
const UNUSED_BY_EXAMPLES: &str = "clusterkit-client ";

/// Returns the packages whose features differ between two outputs of [`features`](crate::metadata::features).
#[must_use]
pub fn check(without_dev: &str, with_dev: &str) -> Vec<Violation> {
    let advice = "a dev-dependency of a default member enables further features, so the examples compile this package \
                  again; find it with `cargo tree -e features -i <package>`, and move its tests to another package";
    packages(without_dev)
        .difference(&packages(with_dev))
        .filter(|(package, _)| !package.starts_with(UNUSED_BY_EXAMPLES))
        .map(|(package, _)| Violation::new(*package, advice))
        .collect()
}

/// Returns each package with its features. Cargo marks repeated packages with `(*)`.
fn packages(tree: &str) -> BTreeSet<(&str, &str)> {
    tree.lines().filter_map(|line| line.trim_end_matches(" (*)").rsplit_once('|')).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn further_features_are_reported_and_further_packages_are_not() {
        let violations = check("a v1|x\nb v1|x (*)\n", "a v1|x,y\nb v1|x\nc v1|\n");
        assert_eq!(violations.iter().map(|violation| &violation.place).collect::<Vec<_>>(), ["a v1"]);
    }
}
