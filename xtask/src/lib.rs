//! The library behind `cargo xtask`: repository rules as tests, listings of public APIs, and the steps of CI.
//!
//! | module | contents |
//! | --- | --- |
//! | [`abuse`] | attacks a node with hostile clients |
//! | [`api`] | lists the public API of a crate from its sources |
//! | [`checkout`] | the files and packages that the rules check |
//! | [`diff`] | a line-by-line diff |
//! | [`idle`] | measures an idle cluster |
//! | [`instructions`] | counts the instructions of requests |
//! | [`loc`] | counts lines of code per crate |
//! | [`metadata`] | the output of `cargo metadata` |
//! | [`no_std`] | checks with the compiler that `clusterkit-core` does not link std |
//! | [`promlint`] | checks metrics, alert rules and the dashboard |
//! | [`routing`] | measures what clients gain from the topology |
//! | [`servers`] | installs the servers for the tests of an example |
//! | [`site`] | builds and checks the documentation site |
//! | [`source`] | a parsed Rust file |
//! | [`spdx`] | parses licence expressions |
//! | [`steps`] | runs steps in order until one fails |
//! | [`tidy`] | the repository rules |
//! | [`tools`] | installs other programs, and runs the checks of the admin page and the deployment files |
//!
//! To add a rule, write a function in [`tidy`] with a unit test that it fails, add it to [`tidy::RULES`], and
//! name it in `tests/tidy.rs`.

pub mod abuse;
pub mod advisories;
pub mod api;
pub mod checkout;
pub mod diff;
pub mod fuzz;
pub mod idle;
pub mod instructions;
pub mod loc;
pub mod metadata;
pub mod no_std;
mod nodes;
pub mod promlint;
pub mod routing;
pub mod servers;
pub mod site;
pub mod source;
pub mod spdx;
pub mod steps;
pub mod tidy;
pub mod tools;
