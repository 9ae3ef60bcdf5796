//! Crates depend on each other only in one direction.

use std::collections::BTreeSet;
use std::path::Path;

use crate::metadata::{Dependency, DependencyKind, Package};
use crate::tidy::Violation;

/// The crates that each crate may depend on, directly or through others.
///
/// Every crate in `crates/` needs an entry. Tools and examples outside of `crates/` may use every crate, and
/// no crate may use them.
const EDGES: &[(&str, &[&str])] = &[
    ("clusterkit-core", &[]),
    ("clusterkit-random", &[]),
    ("clusterkit-api", &["clusterkit-core"]),
    ("clusterkit-wire", &["clusterkit-core"]),
    ("clusterkit-storage", &["clusterkit-core", "clusterkit-wire"]),
    ("clusterkit-sim-disk", &["clusterkit-random", "clusterkit-storage"]),
    ("clusterkit", &["clusterkit-api", "clusterkit-wire", "clusterkit-storage", "clusterkit-sim-disk"]),
    ("clusterkit-client", &["clusterkit-api", "clusterkit-wire"]),
    ("clusterkit-data", &["clusterkit", "clusterkit-storage"]),
    ("clusterkit-services", &["clusterkit-api", "clusterkit-data"]),
    ("clusterkit-server", &["clusterkit-services"]),
    ("clusterkit-bulk", &["clusterkit-client"]),
    ("clusterkit-cli", &["clusterkit-server", "clusterkit-bulk"]),
    ("clusterkit-sim", &["clusterkit-data"]),
    ("clusterkit-whole", &["clusterkit-server", "clusterkit-sim"]),
    ("clusterkit-proof", &["clusterkit-core", "clusterkit-random"]),
    ("clusterkit-faults", &["clusterkit-sim"]),
    ("clusterkit-conformance", &["clusterkit-client"]),
];

/// Returns each dependency between workspace members that the table does not allow.
#[must_use]
pub fn check(root: &Path, members: &[Package]) -> Vec<Violation> {
    let is_member = |name: &str| members.iter().any(|member| member.name == name);
    let mut violations = Vec::new();
    for package in members.iter().filter(|package| package.is_in_crates(root)) {
        let internal = package.dependencies.iter().filter(|dependency| is_member(&dependency.name));
        match reachable(&package.name) {
            Some(allowed) => violations.extend(internal.filter_map(|edge| judge(package, edge, &allowed))),
            None => violations
                .push(Violation::new(&package.name, "has no entry in xtask/src/tidy/edges.rs; add one")),
        }
    }
    violations
}

fn judge(package: &Package, edge: &Dependency, allowed: &BTreeSet<&str>) -> Option<Violation> {
    // Tests of a crate may depend on the crate itself, with its testing feature, and on the tools for tests.
    let is_own_test = edge.kind == DependencyKind::Dev
        && (edge.name == package.name
            || ["clusterkit-random", "clusterkit-sim-disk"].contains(&edge.name.as_str()));
    let is_fine = is_own_test || allowed.contains(edge.name.as_str());
    (!is_fine).then(|| Violation::new(&package.name, format!("must not depend on {}", edge.name)))
}

/// Returns all crates that `name` may use, directly or through others, or `None` if it has no entry.
fn reachable(name: &str) -> Option<BTreeSet<&'static str>> {
    let mut waiting = direct(name)?.to_vec();
    let mut reached = BTreeSet::new();
    while let Some(next) = waiting.pop() {
        if reached.insert(next) {
            waiting.extend(direct(next).unwrap_or_default());
        }
    }
    Some(reached)
}

fn direct(name: &str) -> Option<&'static [&'static str]> {
    EDGES.iter().find(|(from, _)| *from == name).map(|(_, to)| *to)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn package(name: &str, folder: &str, dependencies: &[(&str, DependencyKind)]) -> Package {
        let edge = |(name, kind): &(&str, DependencyKind)| Dependency {
            name: (*name).to_owned(),
            kind: *kind,
            path: None,
        };
        Package {
            targets: Vec::new(),
            name: name.to_owned(),
            version: "1.0.0".to_owned(),
            license: None,
            manifest_path: format!("/r/{folder}/{name}/Cargo.toml").into(),
            dependencies: dependencies.iter().map(edge).collect(),
        }
    }

    #[test]
    fn forbidden_dependencies_are_reported() {
        use DependencyKind::{Build, Dev, Normal};
        let check = |from: &str, to: &str, kind, expect: bool| {
            let mut members = vec![package(from, "crates", &[(to, kind)])];
            if from != to {
                members.push(package(to, "crates", &[]));
            }
            assert_eq!(check(Path::new("/r"), &members).is_empty(), expect, "{from} -> {to}");
        };
        check("clusterkit-wire", "clusterkit-core", Normal, true);
        check("clusterkit-core", "clusterkit-wire", Normal, false);
        check("clusterkit-core", "clusterkit-wire", Dev, false);
        check("clusterkit-core", "clusterkit-wire", Build, false);
        check("clusterkit-storage", "clusterkit-wire", Normal, true);
        check("clusterkit-wire", "clusterkit-storage", Normal, false);
        check("clusterkit-storage", "clusterkit-sim-disk", Normal, false);
        check("clusterkit-storage", "clusterkit-sim-disk", Dev, true);
        check("clusterkit", "clusterkit-data", Normal, false);
        check("clusterkit", "clusterkit", Dev, true);
        check("clusterkit-server", "clusterkit-core", Normal, true);
        check("clusterkit-client", "clusterkit", Normal, false);
        check("clusterkit-sim", "clusterkit-data", Normal, true);
        check("clusterkit-sim", "clusterkit-server", Normal, false);
    }

    #[test]
    fn crates_need_an_entry_and_tools_do_not() {
        let check = |name: &str, folder: &str, expect: usize| {
            let members = [package(name, folder, &[("clusterkit-core", DependencyKind::Normal)])];
            assert_eq!(check(Path::new("/r"), &members).len(), expect, "{folder}/{name}");
        };
        check("clusterkit-new", "crates", 1);
        check("xtask", "tools", 0);
    }

    #[test]
    fn a_crate_must_not_use_a_tool() {
        let members = [
            package("clusterkit-core", "crates", &[("xtask", DependencyKind::Normal)]),
            package("xtask", "tools", &[]),
        ];
        assert_eq!(
            check(Path::new("/r"), &members),
            [Violation::new("clusterkit-core", "must not depend on xtask")]
        );
    }

    #[test]
    fn the_table_has_no_cycle() {
        for (name, _) in EDGES {
            assert!(!reachable(name).expect("an entry").contains(name), "{name} depends on itself");
        }
    }
}
