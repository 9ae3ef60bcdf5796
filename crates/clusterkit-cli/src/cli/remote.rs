//! The options of all commands that send requests to a node.

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use clap::{ArgMatches, Args, Command, FromArgMatches, Subcommand};

use super::{Format, Output};

/// Default of `--url`.
pub(crate) const URL_DEFAULT: &str = "http://127.0.0.1:8080";

/// The node that a command sends its requests to, and the credentials.
#[derive(Debug, Clone, Args)]
#[allow(rustdoc::bare_urls, reason = "the comments are help texts")]
pub(crate) struct Endpoint {
    /// Public address of any node of the cluster [default: CK_URL, the current context, or http://127.0.0.1:8080]
    #[arg(long)]
    pub(crate) url: Option<String>,
    /// Saved address and credentials to use, instead of CK_URL, CK_CA and CK_TOKEN [default: CK_CONTEXT]
    #[arg(long, value_name = "NAME", value_parser = super::not_blank)]
    pub(crate) context: Option<String>,
    /// Certificate of the cluster's certificate authority [default: CK_CA, or the system's certificates]
    #[arg(long, value_name = "FILE")]
    pub(crate) ca: Option<String>,
    /// File with the token, or - for standard input; the token can also be in CK_TOKEN
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    #[arg(skip)]
    pub(crate) token: TokenCache,
}

/// The token of a command, once it has been read. Clones share it, because a pipe can be read only once.
#[derive(Clone, Default)]
pub(crate) struct TokenCache(pub(crate) Arc<OnceLock<Option<String>>>);

impl fmt::Debug for TokenCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenCache(..)")
    }
}

/// The node that a command sends its requests to, and the output format.
#[derive(Debug, Clone, Args)]
pub(crate) struct Remote {
    #[command(flatten)]
    pub(crate) endpoint: Endpoint,
    #[command(flatten)]
    format: Format,
}

impl Remote {
    pub(crate) fn output(&self) -> Output {
        self.format.output()
    }
}

/// The node that a command sends its requests to, and the namespace.
#[derive(Debug, Clone, Args)]
pub(crate) struct KvRemote {
    /// Namespace [default: default]
    #[arg(long, value_name = "NAME")]
    pub(crate) ns: Option<String>,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

/// A command of the group `C`, and the node that it sends its requests to. Each command of the group has the options `T`
/// after its own.
#[derive(Debug)]
pub(crate) struct RemoteCommand<C, T = KvRemote> {
    pub(crate) command: C,
    pub(crate) to: T,
}

impl<C: Subcommand, T: Args> FromArgMatches for RemoteCommand<C, T> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut innermost = matches;
        while let Some((_, below)) = innermost.subcommand() {
            innermost = below;
        }
        Ok(Self { command: C::from_arg_matches(matches)?, to: T::from_arg_matches(innermost)? })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl<C: Subcommand, T: Args> Subcommand for RemoteCommand<C, T> {
    fn augment_subcommands(group: Command) -> Command {
        C::augment_subcommands(group).mut_subcommands(with_options::<T>)
    }

    fn augment_subcommands_for_update(group: Command) -> Command {
        Self::augment_subcommands(group)
    }

    fn has_subcommand(name: &str) -> bool {
        C::has_subcommand(name)
    }
}

/// Adds the options `T` to a command, or to all commands of a group.
fn with_options<T: Args>(command: Command) -> Command {
    if command.has_subcommands() {
        return command.mut_subcommands(with_options::<T>);
    }
    // `augment_args` replaces the description by that of `T`. No command has a longer description.
    let about = command.get_about().cloned().unwrap_or_default();
    T::augment_args(command).about(about)
}
