//! Commands that continue interrupted exports, imports and watches.

use crate::cli::KvRemote;
use crate::failure::Failure;
use crate::terminal::typed;

/// Adds the command that continues the work to `failure`, if `resume` returns one. Work can't be continued in
/// another cluster, where offsets, cursors and positions mean something else.
pub(super) fn resumable(failure: Failure, resume: impl FnOnce(&Failure) -> Option<String>) -> Failure {
    if matches!(failure, Failure::ClusterReplaced { .. }) {
        return failure;
    }
    match resume(&failure) {
        Some(resume) => Failure::Resumable { resume, source: Box::new(failure) },
        None => failure,
    }
}

/// Returns a `clusterkit kv` command as it is typed in a shell, with `options` and the argument `what`, for
/// the same node and namespace.
pub(super) fn command(verb: &str, what: &str, options: &[&str], to: &KvRemote) -> String {
    let endpoint = &to.remote.endpoint;
    let context = endpoint.named_context();
    // A namespace can begin with `-`.
    let namespace = to.ns.as_ref().map(|name| format!("--ns={name}"));
    let named = namespace.as_deref().into_iter().chain(endpoint.url.iter().flat_map(|url| ["--url", url]));
    let named = named.chain(endpoint.credential_options(context.as_deref()));
    let is_like_option = what.starts_with('-') && what != "-";
    let what = is_like_option.then_some("--").into_iter().chain((!what.is_empty()).then_some(what));
    let words =
        ["clusterkit", "kv", verb].into_iter().chain(options.iter().copied()).chain(named).chain(what);
    typed(words)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::{Cli, Command, RemoteCommand, URL_DEFAULT};

    fn to(args: &[&str]) -> KvRemote {
        let cli = Cli::parse_from(["clusterkit", "kv", "scan"].iter().chain(args));
        match cli.command {
            Command::Kv(RemoteCommand { to, .. }) => to,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_displayed_command_is_quoted_for_the_shell() {
        let check = |what: &str, options: &[&str], args: &[&str], expect: &str| {
            assert_eq!(command("export", what, options, &to(args)), format!("clusterkit kv export{expect}"));
        };
        check("", &["--cursor", "AA-_"], &[], " --cursor AA-_");
        check("{a}.", &[], &[], " '{a}.'");
        check("it's", &[], &[], r" 'it'\''s'");
        check("-x", &[], &[], " -- -x");
        check("-", &["--offset", "7"], &[], " --offset 7 -");
        check("a", &[], &["--url", "http://b:1", "--ns=-t1"], " --ns=-t1 --url http://b:1 a");
    }

    /// With `--offset`, an import would skip keys that only the previous cluster has.
    #[test]
    fn work_is_not_continued_in_another_cluster() {
        let shown = |failure| resumable(failure, |_| Some("`--offset 7`".to_owned())).to_string();
        assert_eq!(shown(Failure::Interrupted), "interrupted; continue with `--offset 7`");
        let replaced = shown(Failure::ClusterReplaced { addr: "a:1".to_owned() });
        assert!(replaced.ends_with("start the command again from the beginning"), "{replaced}");
    }

    /// Without the URL, `CK_URL` or the current context would choose the cluster.
    #[test]
    fn a_displayed_command_keeps_an_explicit_default_url() {
        let shown = command("import", "all", &[], &to(&["--url", URL_DEFAULT]));
        assert_eq!(shown, format!("clusterkit kv import --url {URL_DEFAULT} all"));
    }
}
