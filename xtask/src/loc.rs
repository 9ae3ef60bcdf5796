//! Counts lines of Rust code per crate, without comments and blank lines.

use std::fmt::Write;
use std::ops::AddAssign;
use std::path::Path;

use crate::checkout::Checkout;
use crate::metadata::Package;
use crate::source::Source;

/// The crates that make up the product. All others are test kits, tools and examples.
const SHIPPED: &[&str] = &[
    "clusterkit",
    "clusterkit-api",
    "clusterkit-bulk",
    "clusterkit-cli",
    "clusterkit-client",
    "clusterkit-core",
    "clusterkit-data",
    "clusterkit-server",
    "clusterkit-services",
    "clusterkit-storage",
    "clusterkit-wire",
];

/// Number of lines of code.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct LineCount {
    production: usize,
    /// Lines in test files, benchmarks, and items that are compiled only for tests.
    test: usize,
}

impl AddAssign for LineCount {
    fn add_assign(&mut self, other: Self) {
        self.production += other.production;
        self.test += other.test;
    }
}

impl LineCount {
    fn of(source: &Source) -> Self {
        let is_bench = source.path.split('/').any(|part| part == "benches");
        let mut count = Self::default();
        for (number, (line, comment)) in (1..).zip(source.text.lines().zip(source.comments.lines())) {
            // `comments` has spaces in place of code.
            if line == comment {
                continue;
            }
            match is_bench || source.is_test_line(number) {
                true => count.test += 1,
                false => count.production += 1,
            }
        }
        count
    }
}

/// Returns a table with the production and test lines of each crate, and totals of the shipped crates and of
/// the others.
#[must_use]
pub fn table(checkout: &Checkout) -> String {
    let mut packages: Vec<(&Package, LineCount)> =
        checkout.members.iter().map(|package| (package, LineCount::default())).collect();
    packages.sort_by(|(one, _), (other, _)| one.name.cmp(&other.name));
    for source in &checkout.sources {
        let file = checkout.root.join(&source.path);
        let containing = packages.iter_mut().filter(|(package, _)| file.starts_with(directory(package)));
        // A package can be in a subdirectory of another one.
        if let Some((_, count)) = containing.max_by_key(|(package, _)| directory(package).as_os_str().len()) {
            *count += LineCount::of(source);
        }
    }
    let (shipped, others): (Vec<_>, Vec<_>) =
        packages.into_iter().partition(|(package, _)| SHIPPED.contains(&package.name.as_str()));
    let mut table = format!("{:<28}{:>12}{:>12}\n", "lines of code", "production", "test");
    write_group(&mut table, &shipped, "shipped crates");
    write_group(&mut table, &others, "other crates");
    table
}

fn directory(package: &Package) -> &Path {
    package.manifest_path.parent().unwrap_or(&package.manifest_path)
}

fn write_group(table: &mut String, packages: &[(&Package, LineCount)], title: &str) {
    let mut total = LineCount::default();
    table.push('\n');
    for (package, count) in packages {
        write_row(table, &package.name, *count);
        total += *count;
    }
    write_row(table, &format!("total of {} {title}", packages.len()), total);
}

fn write_row(table: &mut String, name: &str, count: LineCount) {
    writeln!(table, "{name:<28}{:>12}{:>12}", count.production, count.test).expect("writing to a string");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(path: &str, text: &str, (production, test): (usize, usize)) {
        let source = Source::parse(path, text).expect("valid Rust");
        assert_eq!(LineCount::of(&source), LineCount { production, test }, "{path}: {text}");
    }

    #[test]
    fn comments_and_blank_lines_are_not_counted() {
        let text = "//! Doc.\n\n/// Doc.\nfn a() {\n    /* b\n    c */\n    d(); // e\n\n}\n";
        check("crates/a/src/b.rs", text, (3, 0));
        check("crates/a/src/b.rs", "const A: &str = \"\n// b\n\n\";\n", (3, 0));
    }

    #[test]
    fn tests_and_benchmarks_are_counted_as_tests() {
        let text = "fn a() {}\n\n#[cfg(test)]\nmod tests {\n    // b\n    fn c() {}\n}\n";
        check("crates/a/src/b.rs", text, (1, 4));
        check("crates/a/src/tests.rs", "fn a() {}\n", (0, 1));
        check("crates/a/tests/b.rs", "fn a() {}\n", (0, 1));
        check("crates/a/benches/b.rs", "fn a() {}\n", (0, 1));
    }
}
