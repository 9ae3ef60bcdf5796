//! The licences of all dependencies are compatible with ours.

use crate::metadata::Package;
use crate::spdx::Expression;
use crate::tidy::Violation;

/// The licences that are allowed for every package. `deny.toml` has the same list for cargo-deny.
pub const ALLOWED: &[&str] = &[
    "0BSD",
    "Apache-2.0",
    "Apache-2.0 WITH LLVM-exception",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "BSL-1.0",
    "CC0-1.0",
    "ISC",
    "MIT",
    "Unicode-3.0",
    "Unlicense",
    "Zlib",
];

/// Allows a licence for a single package.
#[derive(Debug, Clone, Copy)]
pub struct Exception {
    /// Name of the package.
    pub package: &'static str,
    /// The licence that is allowed for this package.
    pub licence: &'static str,
    /// Why the licence is acceptable here.
    pub reason: &'static str,
}

/// Licences that are allowed for a single package. An unused exception is a violation.
pub const EXCEPTIONS: &[Exception] = &[Exception {
    package: "libfuzzer-sys",
    licence: "NCSA",
    reason: "a permissive licence, and only the fuzz targets link it",
}];

/// Returns each package whose licence is missing, invalid or not allowed, and each unused exception.
#[must_use]
pub fn check(packages: &[Package], exceptions: &[Exception]) -> Vec<Violation> {
    let broken = packages.iter().filter_map(|package| {
        let message = judge(package, exceptions)?;
        Some(Violation::new(format!("{} {}", package.name, package.version), message))
    });
    let idle = exceptions.iter().filter(|exception| is_idle(exception, packages));
    let idle =
        idle.map(|exception| Violation::new(exception.package, "its licence exception is unused; remove it"));
    broken.chain(idle).collect()
}

/// Returns what is wrong with the licence of `package`, if anything.
fn judge(package: &Package, exceptions: &[Exception]) -> Option<String> {
    let Some(text) = &package.license else { return Some("has no licence".to_owned()) };
    let is_allowed = |licence: &str| {
        let excepts =
            |exception: &Exception| exception.package == package.name && exception.licence == licence;
        ALLOWED.contains(&licence) || exceptions.iter().any(excepts)
    };
    match text.parse::<Expression>() {
        Ok(expression) if expression.is_met(&is_allowed) => None,
        Ok(_) => Some(format!("{text} is not allowed")),
        Err(error) => Some(format!("{text:?} is not a valid licence expression: {error}")),
    }
}

fn is_idle(exception: &Exception, packages: &[Package]) -> bool {
    let needs_it = |package: &Package| package.name == exception.package && judge(package, &[]).is_some();
    !packages.iter().any(needs_it)
}

/// Returns each difference between [`ALLOWED`] and the list `allow` in `deny`, the text of `deny.toml`.
#[must_use]
pub fn check_deny_file(deny: &str) -> Vec<Violation> {
    let listed = allow_list(deny);
    let missing = ALLOWED.iter().filter(|licence| !listed.contains(licence));
    let missing = missing
        .map(|licence| Violation::new("deny.toml", format!("does not allow {licence}, but xtask does")));
    let added = listed.iter().filter(|licence| !ALLOWED.contains(licence));
    let added =
        added.map(|licence| Violation::new("deny.toml", format!("allows {licence}, but xtask does not")));
    missing.chain(added).collect()
}

/// Returns the quoted strings between `allow = [` and the closing bracket.
fn allow_list(deny: &str) -> Vec<&str> {
    let list = deny.split_once("\nallow = [").map_or("", |(_, rest)| rest);
    let list = list.split_once(']').map_or(list, |(list, _)| list);
    list.split('"').skip(1).step_by(2).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn package(name: &str, license: Option<&str>) -> Package {
        Package {
            targets: Vec::new(),
            name: name.to_owned(),
            version: "1.0.0".to_owned(),
            license: license.map(str::to_owned),
            manifest_path: "/Cargo.toml".into(),
            dependencies: Vec::new(),
        }
    }

    #[test]
    fn licences_that_are_not_allowed_are_reported() {
        let check = |license, expect: &[&str]| {
            let messages: Vec<String> =
                check(&[package("a", license)], &[]).iter().map(ToString::to_string).collect();
            assert_eq!(messages, expect);
        };
        check(Some("MIT OR Apache-2.0"), &[]);
        check(Some("(MIT OR GPL-2.0-only) AND Unicode-3.0"), &[]);
        check(Some("GPL-3.0-only"), &["a 1.0.0: GPL-3.0-only is not allowed"]);
        check(Some("MIT AND MPL-2.0"), &["a 1.0.0: MIT AND MPL-2.0 is not allowed"]);
        check(
            Some("MIT AND"),
            &["a 1.0.0: \"MIT AND\" is not a valid licence expression: unexpected end of the expression"],
        );
        check(None, &["a 1.0.0: has no licence"]);
    }

    #[test]
    fn an_exception_applies_only_to_its_package_and_licence() {
        let exceptions = [Exception { package: "a", licence: "MPL-2.0", reason: "for the test" }];
        let check = |name: &str, license: &str, expect: usize| {
            assert_eq!(check(&[package(name, Some(license))], &exceptions).len(), expect, "{name} {license}");
        };
        check("a", "MPL-2.0", 0);
        check("a", "GPL-3.0-only", 1);
        // The licence is not allowed, and the exception is unused.
        check("b", "MPL-2.0", 2);
        check("a", "MIT", 1);
    }

    #[test]
    fn differences_from_deny_toml_are_reported() {
        let file =
            |licences: &[&str]| format!("[licenses]\nallow = [\n\"{}\",\n]\n", licences.join("\",\n\""));
        let with_more: Vec<&str> = ALLOWED.iter().copied().chain(["GPL-3.0-only"]).collect();
        assert_eq!(check_deny_file(&file(ALLOWED)), []);
        assert_eq!(
            check_deny_file(&file(&with_more)),
            [Violation::new("deny.toml", "allows GPL-3.0-only, but xtask does not")]
        );
        assert_eq!(check_deny_file("").len(), ALLOWED.len());
    }
}
