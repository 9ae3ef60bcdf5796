//! Sets up the log of a node. It goes to standard output, so that standard error has only the line with the
//! error that ended the process.

use std::io;

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{fmt, registry};

/// How log lines are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Output {
    /// Text for people.
    Text {
        /// True to use ANSI colours.
        has_colours: bool,
    },
    /// One JSON object per line.
    Json,
}

/// The log level can't be parsed. Logging was not started.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidLevel(String);

/// Starts logging. `level` is a list of levels and of `module=level`, separated by commas.
pub fn start(level: &str, output: Output) -> Result<(), InvalidLevel> {
    let filtered = registry().with(filter(level)?);
    let lines = fmt::layer().with_writer(io::stdout).log_internal_errors(true);
    match output {
        Output::Text { has_colours } => filtered.with(lines.with_ansi(has_colours)).init(),
        Output::Json => {
            filtered
                .with(lines.json().flatten_event(true).with_current_span(false).with_span_list(false))
                .init();
        }
    }
    Ok(())
}

/// Starts to log warnings as text to standard error, for commands whose standard output has other content.
pub fn start_warnings() {
    registry().with(LevelFilter::WARN).with(fmt::layer().with_writer(io::stderr).with_ansi(false)).init();
}

fn filter(level: &str) -> Result<Targets, InvalidLevel> {
    let directives: Option<Vec<String>> = level.split(',').map(str::trim).map(directive).collect();
    let unknown = || InvalidLevel("use error, warn, info, debug, trace, off or module=level".to_owned());
    let directives = directives.ok_or_else(unknown)?.join(",");
    directives.parse().ok().ok_or_else(unknown)
}

/// Converts one part of the log level to directives of the filter.
///
/// A level without a module applies to ClusterKit. Libraries log much more, so they log at most warnings
/// unless they are named. For openraft only errors are logged, since it warns ten times a second about each
/// node that is down, which ClusterKit already reports once. Returns `None` for a misspelled level or an
/// impossible name: the filter would take it for the name of a module, and log almost nothing.
fn directive(part: &str) -> Option<String> {
    if let Some((module, level)) = part.split_once('=') {
        let is_name = !module.is_empty() && module.chars().all(|c| c.is_alphanumeric() || "_:-".contains(c));
        return (is_name && !level.is_empty()).then(|| part.to_owned());
    }
    let own: LevelFilter = if part.is_empty() { None } else { part.parse().ok() }?;
    let others = own.min(LevelFilter::WARN);
    let raft = own.min(LevelFilter::ERROR);
    Some(format!("{others},openraft={raft},clusterkit={own}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_without_a_module_applies_to_clusterkit() {
        let check =
            |part: &str, expect: Option<&str>| assert_eq!(directive(part).as_deref(), expect, "{part}");
        check("info", Some("warn,openraft=error,clusterkit=info"));
        check("DEBUG", Some("warn,openraft=error,clusterkit=debug"));
        check("error", Some("error,openraft=error,clusterkit=error"));
        check("off", Some("off,openraft=off,clusterkit=off"));
        check("openraft=debug", Some("openraft=debug"));
        check("loud", None);
        check("", None);
    }

    #[test]
    fn the_level_of_a_module_overrides_the_general_level() {
        let check = |level: &str, module: &str, expect: bool| {
            let filter = filter(level).expect("a valid level");
            assert_eq!(filter.would_enable(module, &tracing::Level::INFO), expect, "{module} with {level}");
        };
        check("info", "clusterkit_data::engine", true);
        check("info", "hyper", false);
        check("info,openraft=debug", "openraft::core", true);
        check("warn,clusterkit::audit=info", "clusterkit::audit", true);
        check("warn,clusterkit::audit=info", "clusterkit::node", false);
    }

    #[test]
    fn invalid_log_levels_are_refused() {
        let check = |level: &str, expect: bool| assert_eq!(filter(level).is_ok(), expect, "{level}");
        check("info", true);
        check("WARN", true);
        check("off", true);
        check("info,clusterkit::node=debug", true);
        check("clusterkit=trace", true);
        check("infoo", false);
        check("clusterkit::node", false);
        check("clusterkit=loud", false);
        check("clusterkit=", false);
        check("clusterkit[span]=debug", false);
        check("*=debug", false);
        check("=debug", false);
        check("", false);
    }
}
