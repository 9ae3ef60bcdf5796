//! The profile `dist` optimizes every package, also those whose level 0 it inherits from `release`.

use crate::tidy::Violation;

/// Returns each package that stays unoptimized in `dist`. `manifest` is the text of the workspace's `Cargo.toml`.
#[must_use]
pub fn check(manifest: &str) -> Vec<Violation> {
    let is_optimized = |name| levels(manifest, "dist").any(|(other, level)| other == name && level != "0");
    levels(manifest, "release")
        .filter(|&(name, level)| level == "0" && !is_optimized(name))
        .map(|(name, _)| {
            Violation::new("Cargo.toml", format!("add `{name}.opt-level = \"s\"` to [profile.dist.package]"))
        })
        .collect()
}

/// Returns the packages that have an optimization level of their own in `profile`, each with the level.
fn levels<'a>(manifest: &'a str, profile: &str) -> impl Iterator<Item = (&'a str, &'a str)> {
    let header = format!("[profile.{profile}.package]");
    let table = manifest.lines().skip_while(move |line| *line != header).skip(1);
    table.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once(".opt-level = "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inherited_level_0_is_reported() {
        let manifest = "[profile.release.package]\na.opt-level = 0\nb.opt-level = 0\nc.opt-level = 1\n\
                        [profile.dist.package]\na.opt-level = \"s\"\n\
                        [profile.fuzz.package]\nb.opt-level = 1\n";
        let message = "add `b.opt-level = \"s\"` to [profile.dist.package]";
        assert_eq!(check(manifest), [Violation::new("Cargo.toml", message)]);
    }
}
