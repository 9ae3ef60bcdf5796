//! Every published package contains the texts of our licences. An archive has only the files of its own directory, so
//! each crate links to the texts in the repository's root, and the Go and Python clients have copies.

use crate::checkout::TextFile;
use crate::tidy::Violation;

const NAMES: [&str; 2] = ["LICENSE-APACHE", "LICENSE-MIT"];
/// Names of the manifests that mark a package. The Node.js client copies the texts when it is packed.
const MANIFESTS: [&str; 3] = ["Cargo.toml", "go.mod", "pyproject.toml"];

/// Returns each licence text that is missing in a published package, or differs from the text in the root.
#[must_use]
pub fn check(texts: &[TextFile]) -> Vec<Violation> {
    let text = |path: &str| texts.iter().find(|file| file.path == path).map(|file| &file.text);
    let mut violations = Vec::new();
    for directory in texts.iter().filter_map(published_directory) {
        for name in NAMES {
            let path = format!("{directory}/{name}");
            if text(&path).is_none_or(|copy| Some(copy) != text(name)) {
                violations.push(Violation::new(
                    path,
                    format!("is missing or differs from {name} in the root; link or copy it"),
                ));
            }
        }
    }
    violations
}

/// Returns the directory of a file that is the manifest of a published package.
fn published_directory(file: &TextFile) -> Option<&str> {
    let (directory, name) = file.path.rsplit_once('/')?;
    let is_package =
        MANIFESTS.contains(&name) && matches!(directory.rsplit_once('/')?.0, "clients" | "crates");
    (is_package && !file.text.lines().any(|line| line == "publish = false")).then_some(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_outdated_texts_of_published_packages_are_reported() {
        let files = [
            ("LICENSE-APACHE", "apache"),
            ("LICENSE-MIT", "mit"),
            ("clients/go/LICENSE-APACHE", "apache"),
            ("clients/go/LICENSE-MIT", "outdated"),
            ("clients/go/go.mod", ""),
            ("clients/go/driver/go.mod", ""),
            ("crates/private/Cargo.toml", "[package]\npublish = false\n"),
            ("crates/public/Cargo.toml", "[package]\n"),
            ("crates/public/LICENSE-MIT", "mit"),
        ];
        let texts = files.map(|(path, text)| TextFile { path: path.to_owned(), text: text.to_owned() });
        let places: Vec<String> = check(&texts).into_iter().map(|violation| violation.place).collect();
        assert_eq!(places, ["clients/go/LICENSE-MIT", "crates/public/LICENSE-APACHE"]);
    }
}
