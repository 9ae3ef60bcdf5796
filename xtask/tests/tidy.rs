//! Checks the repository rules on this checkout, one test per rule. `cargo xtask tidy` prints the same
//! violations.

use std::sync::OnceLock;

use xtask::checkout::{Checkout, repository_root};
use xtask::tidy::RULES;

fn check(rule: &str) {
    static CHECKOUT: OnceLock<Checkout> = OnceLock::new();
    let checkout = CHECKOUT.get_or_init(|| Checkout::open(repository_root()).expect("a checkout"));
    let (_, check) = RULES.iter().find(|(name, _)| *name == rule).expect("a rule with this name");
    let violations = check(checkout).expect("the rule can be checked");
    let shown: String = violations.iter().map(|violation| format!("\n  {violation}")).collect();
    assert!(violations.is_empty(), "{rule} is violated:{shown}");
}

/// Defines a test for each rule, and a test that no rule is missing.
macro_rules! rules {
    ($($name:ident)*) => {
        $(
            #[test]
            fn $name() {
                check(stringify!($name));
            }
        )*

        #[test]
        fn every_rule_has_its_test() {
            let names: Vec<&str> = RULES.iter().map(|(name, _)| *name).collect();
            assert_eq!(names, [$(stringify!($name)),*]);
        }
    };
}

rules! {
    every_rust_file_can_be_read
    crates_depend_in_one_direction
    core_is_deterministic
    licences_are_allowed
    deny_toml_allows_the_same_licences
    packages_contain_licence_texts
    dependencies_are_explained
    dist_optimizes_all_packages
    examples_reuse_the_build_of_the_server
    files_and_functions_are_short
    no_forbidden_words
    no_machine_paths
    public_apis_match_their_listings
    cited_protocol_rules_exist
}
