//! Reads settings from environment variables: `CK_` and the name of the setting in capitals, and a few
//! older names for the same settings.

use std::error::Error;

use clap::{Arg, Args, Command, FromArgMatches};
use clusterkit::http::nearest;

use super::ConfigError;
use super::layer::Layer;
use crate::cli::usage_line;

/// Prefix of all variables, except the older names.
const PREFIX: &str = "CK_";
/// Variable with the path of the configuration file, like `--config`.
pub(crate) const CONFIG: &str = "CK_CONFIG";
/// Variable with the URL of the node that commands send requests to, like `--url`.
pub(crate) const URL: &str = "CK_URL";
/// Variable with the name of the context that commands use, like `--context`.
pub(crate) const CONTEXT: &str = "CK_CONTEXT";
/// Variable with the path of the CA's certificate for commands, like `--ca`.
pub(crate) const CA: &str = "CK_CA";
/// Variable with the token that commands send.
pub(crate) const TOKEN: &str = "CK_TOKEN";
/// Variable with the token with which a node joins its cluster.
pub(crate) const JOIN_TOKEN: &str = "CK_JOIN_TOKEN";
/// Variables that `queue worker` sets for its command: the queue, and the id, tries and lease of the job.
pub(crate) const JOB: [&str; 4] = ["CK_QUEUE", "CK_JOB_ID", "CK_JOB_TRIES", "CK_JOB_LEASE"];
/// Variable with the display name of the node, which is the metadata entry `name`.
const DISPLAY_NAME: &str = "NODE_NAME";
/// Older names of variables, and their options.
const OLDER: [(&str, &str); 6] = [
    ("NODE_ID", "node-id"),
    ("HTTP_ADDR", "http-addr"),
    ("RAFT_ADDR", "listen"),
    ("DATA_DIR", "data-dir"),
    ("JOIN_ADDR", "seeds"),
    ("BOOTSTRAP", "bootstrap"),
];

fn command() -> Command {
    Layer::augment_args(Command::new("environment").no_binary_name(true))
}

fn parse(command: &Command, arguments: &[String]) -> Result<Layer, clap::Error> {
    Layer::from_arg_matches(&command.clone().try_get_matches_from(arguments)?)
}

/// Returns each option with its variables. If several variables of an option are set, the first is used.
fn variables(command: &Command) -> impl Iterator<Item = (&str, Vec<String>)> {
    command.get_arguments().filter_map(Arg::get_long).map(|option| {
        let name = format!("{PREFIX}{}", option.replace('-', "_").to_uppercase());
        let older = OLDER.iter().filter(|(_, of)| *of == option).map(|(name, _)| (*name).to_owned());
        (option, std::iter::once(name).chain(older).collect())
    })
}

/// Returns the settings from the environment, and the names of the variables that were used. Empty variables
/// are ignored.
pub(super) fn read(lookup: impl Fn(&str) -> Option<String>) -> Result<(Layer, Vec<String>), ConfigError> {
    let lookup = |name: &str| lookup(name).filter(|text| !text.is_empty());
    let (command, mut arguments, mut used) = (command(), Vec::new(), Vec::new());
    for (option, names) in variables(&command) {
        let found = names.into_iter().find_map(|name| lookup(&name).map(|text| (name, text)));
        let Some((name, text)) = found else { continue };
        let values: Vec<&str> = match option {
            "allowed-hosts" | "metadata" | "seeds" => {
                text.split(',').map(str::trim).filter(|part| !part.is_empty()).collect()
            }
            _ => vec![&text],
        };
        let own: Vec<String> = values.iter().map(|value| format!("--{option}={value}")).collect();
        // Parsed alone, so that the error names the variable.
        parse(&command, &own).map_err(|error| {
            let reason = error.source().map_or_else(|| usage_line(&error), ToString::to_string);
            ConfigError::Variable { name: name.clone(), text: text.clone(), reason }
        })?;
        arguments.extend(own);
        used.push(name);
    }
    let mut layer = parse(&command, &arguments).expect("each variable is valid");
    if let Some(name) = lookup(DISPLAY_NAME) {
        // Later entries win, and `CK_METADATA` has precedence.
        layer.metadata.insert(0, ("name".to_owned(), name));
        used.push(DISPLAY_NAME.to_owned());
    }
    Ok((layer, used))
}

/// Returns the names of all variables that a node reads.
pub(crate) fn names() -> Vec<String> {
    let more = [CONFIG, DISPLAY_NAME, JOIN_TOKEN].map(str::to_owned);
    variables(&command()).flat_map(|(_, names)| names).chain(more).collect()
}

/// Refuses variables that begin with `CK_` but are not settings, since they are probably misspelled, and settings that
/// weren't valid UTF-8. Empty variables are ignored.
pub(crate) fn check(variables: impl IntoIterator<Item = (String, String)>) -> Result<(), ConfigError> {
    let names = [names(), [CA, CONTEXT, TOKEN, URL].map(str::to_owned).into()].concat();
    let known: Vec<_> = names.iter().filter_map(|name| name.strip_prefix(PREFIX)).collect();
    for (name, text) in variables {
        if text.contains(char::REPLACEMENT_CHARACTER) && names.contains(&name) {
            return Err(ConfigError::Encoding { name });
        }
        let Some(setting) = name.strip_prefix(PREFIX) else { continue };
        if text.is_empty()
            || known.contains(&setting)
            || JOB.contains(&&*name)
            || is_of_a_service(&name, &text)
        {
            continue;
        }
        let nearest = nearest(setting, known).map(|known| format!("{PREFIX}{known}"));
        return Err(ConfigError::UnknownVariable { name, nearest });
    }
    Ok(())
}

/// Returns whether Kubernetes has set the variable. Kubernetes describes each service to all containers: for
/// a service called `ck`, it sets `CK_SERVICE_HOST`, `CK_PORT=tcp://...` and `CK_PORT_8080_TCP_ADDR`.
fn is_of_a_service(name: &str, text: &str) -> bool {
    name.contains("_SERVICE_") || name.contains("_PORT_") || (name.ends_with("_PORT") && text.contains("://"))
}

#[cfg(test)]
mod tests {
    use super::super::value::{LogFormat, Role};
    use super::*;

    fn read_from(vars: &[(&str, &str)]) -> Result<(Layer, Vec<String>), String> {
        let lookup = |name: &str| {
            let found = vars.iter().find(|(known, _)| *known == name)?;
            Some(found.1.to_owned())
        };
        read(lookup).map_err(|error| error.to_string())
    }

    #[test]
    fn older_names_are_read_unless_the_new_name_is_set() {
        let (layer, used) = read_from(&[
            ("NODE_ID", "node-1"),
            ("NODE_NAME", "Server-1"),
            ("HTTP_ADDR", ":8080"),
            ("RAFT_ADDR", "127.0.0.1:9001"),
            ("BOOTSTRAP", "true"),
            ("JOIN_ADDR", "localhost:8080"),
            ("DATA_DIR", "./data/node1"),
            ("CK_LISTEN", "127.0.0.1:9002"),
        ])
        .expect("valid");
        let expect = Layer {
            node_id: Some("node-1".to_owned()),
            http_addr: Some(":8080".to_owned()),
            listen: Some("127.0.0.1:9002".to_owned()),
            bootstrap: Some(true),
            seeds: vec!["localhost:8080".to_owned()],
            data_dir: Some("./data/node1".into()),
            metadata: vec![("name".to_owned(), "Server-1".to_owned())],
            ..Layer::default()
        };
        assert_eq!(layer, expect);
        let sources =
            ["NODE_ID", "HTTP_ADDR", "CK_LISTEN", "DATA_DIR", "JOIN_ADDR", "BOOTSTRAP", "NODE_NAME"];
        assert_eq!(used, sources);
    }

    #[test]
    fn the_older_name_does_not_override_the_name_in_the_metadata() {
        let (layer, _) = read_from(&[("NODE_NAME", "old"), ("CK_METADATA", "name=new")]).expect("valid");
        assert_eq!(layer.metadata.last(), Some(&("name".to_owned(), "new".to_owned())));
    }

    #[test]
    fn expect_and_bootstrap_are_both_kept() {
        let check = |bootstrap: (&str, &str), expect: (Option<u32>, Option<bool>)| {
            let (layer, _) = read_from(&[("CK_EXPECT", "3"), bootstrap]).expect("valid");
            assert_eq!((layer.expect, layer.bootstrap), expect, "{bootstrap:?}");
        };
        check(("BOOTSTRAP", "false"), (Some(3), Some(false)));
        // The configuration refuses this combination.
        check(("CK_BOOTSTRAP", "true"), (Some(3), Some(true)));
    }

    #[test]
    fn roles_and_log_formats_ignore_case() {
        let (layer, _) = read_from(&[("CK_ROLE", "Learner"), ("CK_LOG_FORMAT", "JSON")]).expect("valid");
        assert_eq!((layer.role, layer.log_format), (Some(Role::Learner), Some(LogFormat::Json)));
    }

    #[test]
    fn empty_variables_are_ignored() {
        assert_eq!(read_from(&[("CK_ZONE", ""), ("CK_EXPECT", "")]), Ok((Layer::default(), vec![])));
    }

    #[test]
    fn unknown_ck_variables_are_refused() {
        let checked = |name: &str, text: &str| check([(name.to_owned(), text.to_owned())]);
        for name in ["CK_NODE_ID", "CK_CONFIG", "CK_URL", "CKX", "PATH"] {
            assert!(checked(name, "x").is_ok(), "{name}");
        }
        assert!(checked("CK_SEED", "").is_ok(), "empty variables are ignored");
        let refused = |name: &str, expect: &str| {
            assert_eq!(checked(name, "x").expect_err("refused").to_string(), expect);
        };
        refused("CK_SEED", "CK_SEED is not a setting; did you mean \"CK_SEEDS\"?");
        refused("CK_COLOUR", "CK_COLOUR is not a setting; docs/configuration.md lists all settings");
        refused("CK_HTTP_PORT", "CK_HTTP_PORT is not a setting; docs/configuration.md lists all settings");
    }

    #[test]
    fn kubernetes_service_variables_are_ignored() {
        let set = [
            ("CK_SERVICE_HOST", "10.0.0.1"),
            ("CK_DATA_SERVICE_PORT_HTTP", "8080"),
            ("CK_PORT", "tcp://10.0.0.1:8080"),
            ("CK_PORT_8080_TCP_PROTO", "tcp"),
        ];
        assert!(check(set.map(|(name, text)| (name.to_owned(), text.to_owned()))).is_ok());
    }

    #[test]
    fn lists_are_separated_by_commas() {
        let (layer, _) =
            read_from(&[("CK_SEEDS", "a:1, b:2,"), ("CK_METADATA", "rack=1,row=2")]).expect("valid");
        assert_eq!(layer.seeds, ["a:1", "b:2"]);
        assert_eq!(layer.metadata.len(), 2);
    }

    #[test]
    fn an_invalid_value_is_reported_with_its_variable() {
        let check = |name: &str, text: &str, expect: &str| {
            let expect = format!("{name}={text}: {expect}; correct or unset the variable");
            assert_eq!(read_from(&[(name, text)]), Err(expect));
        };
        check("CK_EXPECT", "three", "invalid digit found in string");
        check("CK_BOOTSTRAP", "maybe", "use true or false");
        let role = "invalid value 'witness' for '--role <ROLE>' [possible values: voter, learner]";
        check("CK_ROLE", "witness", role);
        check("CK_HEARTBEAT", "200", "a duration is a whole number and ms, s, m or h, as in 30s or 24h");
        check("CK_METADATA", "rack", "metadata must be key=value, as in rack=r12");
    }
}
