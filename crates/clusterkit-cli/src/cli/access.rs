//! The command lines of `role`, `user`, `token`, `ca` and `context`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use clusterkit::security::Permission;

use super::{Format, not_blank};
use crate::config::Span;

#[derive(Debug, Subcommand)]
pub(crate) enum Role {
    /// List all roles with their permissions
    #[command(after_help = "Example:\n  clusterkit role list")]
    List,
    /// Create a role, or replace its permissions
    #[command(after_help = "\
A permission is service:namespace:verb. The service is kv, queue, graph, cluster or *. The namespace is a name, a prefix \
followed by *, or * alone; for cluster it is always *. The verb is read, write or admin; each includes the ones before it.

Examples:
  clusterkit role set shop --allow kv:shop:write --allow 'queue:shop-*:write'
  clusterkit role set monitoring --allow 'cluster:*:read'")]
    Set {
        /// Name of the role
        name: String,
        /// Permission; can be repeated
        #[arg(long, value_name = "PERMISSION", required = true, value_parser = permission)]
        allow: Vec<Permission>,
    },
    /// Delete a role that no user has
    #[command(after_help = "Example:\n  clusterkit role delete shop")]
    Delete {
        /// Name of the role
        name: String,
    },
}

/// Parses a permission, and refuses a misspelled service.
fn permission(text: &str) -> Result<Permission, String> {
    let permission = text.parse::<Permission>().map_err(|error| error.to_string())?;
    match permission.service() {
        "*" | "cluster" | "graph" | "kv" | "queue" => Ok(permission),
        _ => Err("unknown service; use kv, queue, graph, cluster or *".to_owned()),
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum User {
    /// List all users with their roles
    #[command(after_help = "Example:\n  clusterkit user list")]
    List,
    /// Create a user, or replace the roles of a user
    #[command(after_help = "\
The roles admin, writer and reader always exist, and apply to all services and namespaces.

Examples:
  clusterkit user set ann --role admin
  clusterkit user set shop --role shop --role monitoring")]
    Set {
        /// Name of the user
        name: String,
        /// Role; can be repeated
        #[arg(long, value_name = "NAME", required = true)]
        role: Vec<String>,
    },
    /// Delete a user, and revoke the user's tokens
    #[command(after_help = "Example:\n  clusterkit user delete ann")]
    Delete {
        /// Name of the user
        name: String,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum Token {
    /// List the tokens that have not expired, without their secrets
    #[command(after_help = "Example:\n  clusterkit token list")]
    List,
    /// Create a token for a user, or for nodes on other machines; it is shown only once
    #[command(after_help = "\
Examples:
  clusterkit token create --user ann --ttl 720h > ann.token
  clusterkit token create --join               prints the command that starts a further node
  clusterkit token create --join --single-use
  clusterkit token create --founding           for all nodes of a new cluster with --expect")]
    Create(NewToken),
    /// Revoke a token, and end its open requests and streams
    #[command(after_help = "Example:\n  clusterkit token revoke 3fa94c01b27e")]
    Revoke {
        /// Id of the token, as shown by token list
        #[arg(value_parser = token_id)]
        id: String,
    },
}

/// Refuses a token in place of its id, so that the token doesn't get into the logs of proxies.
fn token_id(text: &str) -> Result<String, &'static str> {
    if text.contains("ck") {
        return Err(
            "this is a token, not its id; the id is the first 12 digits of `printf %s TOKEN | sha256sum`",
        );
    }
    Ok(text.to_owned())
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("kind").required(true).args(["user", "join", "founding"]))]
pub(crate) struct NewToken {
    /// Create a token for this user
    #[arg(long, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// Create a token with which nodes join this cluster
    #[arg(long)]
    pub(crate) join: bool,
    /// Create a token with which nodes form a new cluster; needs no running node
    #[arg(long, conflicts_with = "ttl")]
    pub(crate) founding: bool,
    /// Let only one node join with the token
    #[arg(long, conflicts_with_all = ["user", "founding"])]
    pub(crate) single_use: bool,
    /// Print the token as an AWS access key, for clients of the SQS protocol
    #[arg(long, conflicts_with_all = ["join", "founding"])]
    pub(crate) aws: bool,
    /// Lifetime of the token, as in 30m or 720h [default: 1h with --join, otherwise unlimited]
    #[arg(long, value_name = "TIME")]
    pub(crate) ttl: Option<Span>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Ca {
    /// Print the certificate of the cluster's certificate authority, which clients need
    #[command(after_help = "Example:\n  clusterkit ca show > ca.pem")]
    Show,
    /// Replace the certificate authority while the cluster runs, and print the new certificate
    #[command(after_help = "\
All nodes get new certificates, then the previous authority is retired. Join tokens are revoked. Clients with the previous \
certificate keep working for three more rotations. If a node is down, the command fails; repeat it when the node is back.

Example:
  clusterkit ca rotate > ca-new.pem")]
    Rotate {
        /// Retire the previous authority even if nodes are down; they need a join token afterwards
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum Context {
    /// Save how to reach a cluster; the first context becomes the current one
    #[command(after_help = "\
The context keeps a copy of the certificate and of the token, in a file that only you can read. The token can also come from \
CK_TOKEN.

Examples:
  clusterkit context add prod --url https://10.0.0.1:8080 --ca ca.pem --token-file ann.token
  clusterkit status --context prod")]
    Add {
        /// Name of the context
        #[arg(value_parser = not_blank)]
        name: String,
        /// Public address of any node of the cluster
        #[arg(long)]
        url: String,
        /// Certificate of the cluster's certificate authority [default: the system's certificates]
        #[arg(long, value_name = "FILE")]
        ca: Option<PathBuf>,
        /// File with the token, or - for standard input
        #[arg(long, value_name = "FILE")]
        token_file: Option<PathBuf>,
    },
    /// List the contexts
    #[command(after_help = "Example:\n  clusterkit context list")]
    List(Format),
    /// Make a context the current one, which commands without --url and --context use
    #[command(name = "use", after_help = "Example:\n  clusterkit context use prod")]
    Select {
        /// Name of the context
        name: String,
    },
    /// Remove a context
    #[command(after_help = "Example:\n  clusterkit context remove prod")]
    Remove {
        /// Name of the context
        name: String,
    },
}
