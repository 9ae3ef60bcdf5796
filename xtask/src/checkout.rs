//! The files and packages that the rules look at.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::metadata::{Metadata, MetadataError, Package};
use crate::source::{Source, SourceError, mark_test_modules};

/// The start of a generated file. The rules for code don't apply to such files.
const GENERATED: &str = "// This file is @generated";

/// A checkout of the repository, read into memory.
#[derive(Debug)]
pub struct Checkout {
    /// Root directory of the repository.
    pub root: PathBuf,
    /// The packages of the workspace.
    pub members: Vec<Package>,
    /// All text files that are tracked by git or would be added by `git add --all`.
    pub texts: Vec<TextFile>,
    /// The hand-written Rust files among them that can be parsed.
    pub sources: Vec<Source>,
    /// The errors of the Rust files that cannot be parsed.
    pub unreadable: Vec<SourceError>,
}

/// A text file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TextFile {
    /// Path relative to the repository's root, separated by `/`.
    pub path: String,
    /// The file's text.
    pub text: String,
}

impl Checkout {
    /// Reads the checkout at `root`. Runs git and cargo once, and reads every file.
    pub fn open(root: &Path) -> Result<Self, CheckoutError> {
        let texts = texts(root)?;
        let (mut sources, unreadable) = sources(&texts);
        mark_test_modules(&mut sources);
        let members = Metadata::of_members(root)?.packages;
        Ok(Self { root: root.to_owned(), members, texts, sources, unreadable })
    }

    /// Returns the text of the file at `path`, or an empty string if there is none.
    #[must_use]
    pub fn text(&self, path: &str) -> &str {
        self.texts.iter().find(|file| file.path == path).map_or("", |file| &file.text)
    }

    /// Returns the workspace members in `crates/`, without tools and examples.
    pub fn crates(&self) -> impl Iterator<Item = &Package> {
        self.members.iter().filter(|package| package.is_in_crates(&self.root))
    }
}

/// Returns the root of the repository in which this tool was built.
#[must_use]
pub fn repository_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask is in the repository's root")
}

fn texts(root: &Path) -> Result<Vec<TextFile>, CheckoutError> {
    let mut texts = Vec::new();
    for path in paths(root)? {
        // A tracked file may be deleted, and a link may point to a directory.
        if let Ok(bytes) = fs::read(root.join(&path)) {
            texts.extend(as_text(path, bytes));
        }
    }
    Ok(texts)
}

fn as_text(path: String, bytes: Vec<u8>) -> Option<TextFile> {
    let text = String::from_utf8(bytes).ok()?;
    (!text.contains('\0')).then_some(TextFile { path, text })
}

/// Returns the paths of all files that git tracks, and of new files that it does not ignore.
fn paths(root: &Path) -> Result<Vec<String>, CheckoutError> {
    let output = Command::new("git")
        .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
        .current_dir(root)
        .output()
        .map_err(CheckoutError::Spawn)?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        return Err(CheckoutError::Git { stderr });
    }
    let listed = String::from_utf8_lossy(&output.stdout);
    let mut paths: Vec<String> =
        listed.split('\0').filter(|path| !path.is_empty()).map(str::to_owned).collect();
    paths.sort();
    paths.dedup();
    Ok(paths)
}

fn sources(texts: &[TextFile]) -> (Vec<Source>, Vec<SourceError>) {
    let (mut sources, mut unreadable) = (Vec::new(), Vec::new());
    for file in texts.iter().filter(|file| file.path.ends_with(".rs") && !file.text.starts_with(GENERATED)) {
        match Source::parse(&file.path, &file.text) {
            Ok(source) => sources.push(source),
            Err(error) => unreadable.push(error),
        }
    }
    (sources, unreadable)
}

/// The checkout cannot be read. Nothing changed; it is safe to retry.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CheckoutError {
    /// `git ls-files` failed.
    #[error("`git ls-files` failed: {stderr}")]
    Git {
        /// Standard error of git.
        stderr: String,
    },
    /// `cargo metadata` failed.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// Git could not be started.
    #[error("could not start git: {0}")]
    Spawn(#[source] std::io::Error),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_files_are_skipped() {
        let check = |bytes: &[u8], expect| {
            assert_eq!(as_text("a".to_owned(), bytes.to_vec()).is_some(), expect);
        };
        check(b"text", true);
        check(b"", true);
        check(b"a\0b", false);
        check(&[0xff, 0xfe], false);
    }

    #[test]
    fn rust_files_are_parsed_and_errors_are_collected() {
        let file = |path: &str, text: &str| TextFile { path: path.to_owned(), text: text.to_owned() };
        let (sources, unreadable) = sources(&[
            file("a.rs", "fn a() {}"),
            file("b.rs", "fn fn"),
            file("c.md", "fn fn"),
            file("d.rs", GENERATED),
        ]);
        assert_eq!(sources.iter().map(|source| source.path.as_str()).collect::<Vec<_>>(), ["a.rs"]);
        assert_eq!(unreadable.iter().map(|error| error.path.as_str()).collect::<Vec<_>>(), ["b.rs"]);
    }
}
