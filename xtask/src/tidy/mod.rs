//! The repository rules. Each is a pure function that returns violations, so that its unit tests can check it
//! with a bad sample.
//!
//! | module | rule |
//! | --- | --- |
//! | [`core_determinism`] | `clusterkit-core` has no std, clock, randomness, async code or unordered map |
//! | [`dependency_table`] | ARCHITECTURE.md explains every dependency |
//! | [`dist_profile`] | the binary for distribution is stripped and has no unoptimized package |
//! | [`edges`] | crates depend on each other only in one direction |
//! | [`example_features`] | the examples reuse the crates that were compiled for the server |
//! | [`licence_texts`] | published packages contain the texts of our licences |
//! | [`licences`] | the licences of all dependencies are compatible with ours |
//! | [`machine_paths`] | no file contains a path of a developer's machine |
//! | [`protocol_rules`] | cited protocol rules exist in docs/protocol.md |
//! | [`public_api`] | `docs/api` lists the current public APIs |
//! | [`size`] | files and functions are not too long |
//! | [`words`] | no unbounded channels, unfinished code, skipped tests or sleeps in tests |

pub mod core_determinism;
pub mod dependency_table;
pub mod dist_profile;
pub mod edges;
pub mod example_features;
pub mod licence_texts;
pub mod licences;
pub mod machine_paths;
pub mod protocol_rules;
pub mod public_api;
pub mod size;
pub mod words;

use std::fmt;

use crate::checkout::Checkout;
use crate::metadata::{Metadata, MetadataError, features};

/// A function that checks a rule on a checkout.
pub type Check = fn(&Checkout) -> Result<Vec<Violation>, MetadataError>;

/// All rules with their names, in the order in which they are checked.
pub const RULES: &[(&str, Check)] = &[
    ("every_rust_file_can_be_read", readable),
    ("crates_depend_in_one_direction", |checkout| Ok(edges::check(&checkout.root, &checkout.members))),
    ("core_is_deterministic", |checkout| Ok(core_determinism::check(&checkout.sources))),
    ("licences_are_allowed", licences),
    ("deny_toml_allows_the_same_licences", |checkout| {
        Ok(licences::check_deny_file(checkout.text("deny.toml")))
    }),
    ("packages_contain_licence_texts", |checkout| Ok(licence_texts::check(&checkout.texts))),
    ("dependencies_are_explained", |checkout| {
        Ok(dependency_table::check(&checkout.members, checkout.text("ARCHITECTURE.md")))
    }),
    ("dist_optimizes_all_packages", |checkout| Ok(dist_profile::check(checkout.text("Cargo.toml")))),
    ("examples_reuse_the_build_of_the_server", |Checkout { root, .. }| {
        Ok(example_features::check(&features(root, "normal,build")?, &features(root, "normal,build,dev")?))
    }),
    ("files_and_functions_are_short", |checkout| Ok(size::check(&checkout.sources))),
    ("no_forbidden_words", |checkout| Ok(words::check(&checkout.sources))),
    ("no_machine_paths", |checkout| Ok(machine_paths::check(&checkout.texts))),
    ("public_apis_match_their_listings", |checkout| Ok(public_api::check(checkout))),
    ("cited_protocol_rules_exist", |checkout| {
        Ok(protocol_rules::check(&checkout.sources, checkout.text(protocol_rules::DOCUMENT)))
    }),
];

fn readable(checkout: &Checkout) -> Result<Vec<Violation>, MetadataError> {
    let broken = checkout.unreadable.iter();
    Ok(broken.map(|error| Violation::at(&error.path, error.line, &error.message)).collect())
}

fn licences(checkout: &Checkout) -> Result<Vec<Violation>, MetadataError> {
    let everything = Metadata::of_everything(&checkout.root)?;
    Ok(licences::check(&everything.packages, licences::EXCEPTIONS))
}

/// A place that violates a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The file and line, or the package.
    pub place: String,
    /// What is wrong, and how to fix it.
    pub message: String,
}

impl Violation {
    /// Creates a violation of a whole file or package.
    pub fn new(place: impl Into<String>, message: impl Into<String>) -> Self {
        Self { place: place.into(), message: message.into() }
    }

    /// Creates a violation at a line, counted from 1.
    pub fn at(path: &str, line: usize, message: impl Into<String>) -> Self {
        Self::new(format!("{path}:{line}"), message)
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.place, self.message)
    }
}
