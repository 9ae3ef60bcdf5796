//! The profile `dist` optimizes every package, also those whose level 0 it inherits from `release`, and strips the
//! binary. CI doesn't build this profile, so nothing else would notice.

use crate::tidy::Violation;

/// Cargo ignores the profile's own `strip` for a package that has settings.
const STRIP: &str = "clusterkit-cli.strip = true";

/// Returns the settings that `dist` lacks. `manifest` is the text of the workspace's `Cargo.toml`.
#[must_use]
pub fn check(manifest: &str) -> Vec<Violation> {
    let levels = |profile| settings(manifest, profile).filter_map(|line| line.split_once(".opt-level = "));
    let is_optimized = |name| levels("dist").any(|(other, level)| other == name && level != "0");
    let missing = levels("release")
        .filter(|&(name, level)| level == "0" && !is_optimized(name))
        .map(|(name, _)| format!("{name}.opt-level = \"s\""))
        .chain(settings(manifest, "dist").all(|line| line != STRIP).then(|| STRIP.to_owned()))
        .map(|line| format!("add `{line}` to [profile.dist.package]"));
    let unreadable = settings(manifest, "release")
        .filter(|line| line.contains("opt-level") && !line.contains(".opt-level = "))
        .map(|line| format!("write `{line}` as `name.opt-level = level`, so that this rule can read it"));
    missing.chain(unreadable).map(|message| Violation::new("Cargo.toml", message)).collect()
}

/// Returns the lines of the table with the settings of single packages in `profile`, without comments.
fn settings<'a>(manifest: &'a str, profile: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let header = format!("[profile.{profile}.package]");
    let table = manifest.lines().skip_while(move |line| *line != header).skip(1);
    table.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split('#').next()).map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inherited_level_0_is_reported() {
        let manifest = "[profile.release.package]\na.opt-level = 0\nb.opt-level = 0 # why\nc.opt-level = 1\n\
                        [profile.dist.package]\na.opt-level = \"s\"\nclusterkit-cli.strip = true\n\
                        [profile.fuzz.package]\nb.opt-level = 1\n";
        let message = "add `b.opt-level = \"s\"` to [profile.dist.package]";
        assert_eq!(check(manifest), [Violation::new("Cargo.toml", message)]);
    }

    #[test]
    fn an_unstripped_binary_and_an_unreadable_level_are_reported() {
        let messages = [
            "add `clusterkit-cli.strip = true` to [profile.dist.package]",
            "write `a = { opt-level = 0 }` as `name.opt-level = level`, so that this rule can read it",
        ];
        let violations = messages.map(|message| Violation::new("Cargo.toml", message));
        assert_eq!(check("[profile.release.package]\na = { opt-level = 0 }\n"), violations);
    }
}
