//! `clusterkit role`, `user`, `token` and `ca`.

use axum::http::Method;
use bytes::Bytes;
use clusterkit::security::JoinToken;
use clusterkit_api::access::{
    CertificateAuthority, NewToken, RoleList, RolePermissions, TokenKind, TokenList, UserList, UserRoles,
};
use clusterkit_api::cluster::{Changed, Topology};
use clusterkit_api::text::escaped;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::{EMPTY, admin, body, context, print, print_only_copy, show, status, table};
use crate::cli::{self, KvRemote, Remote, RemoteCommand};
use crate::config::environment::JOIN_TOKEN;
use crate::config::port_of;
use crate::failure::{Failure, Result};
use crate::terminal::{note, typed};

/// Maximum number of seeds in the command for a joining node.
const SEEDS_MAX: usize = 3;

pub(crate) async fn role(RemoteCommand { command, to }: RemoteCommand<cli::Role, Remote>) -> Result {
    match command {
        cli::Role::List => list(&to, "/v1/roles", roles_text).await,
        cli::Role::Set { name, allow } => {
            let permissions = allow.iter().map(ToString::to_string).collect();
            change(&to, "role", &name, Method::PUT, body(&RolePermissions { permissions }), "set").await
        }
        cli::Role::Delete { name } => change(&to, "role", &name, Method::DELETE, EMPTY, "deleted").await,
    }
}

pub(crate) async fn user(RemoteCommand { command, to }: RemoteCommand<cli::User, Remote>) -> Result {
    match command {
        cli::User::List => list(&to, "/v1/users", users_text).await,
        cli::User::Set { name, role } => {
            change(&to, "user", &name, Method::PUT, body(&UserRoles { roles: role }), "set").await
        }
        cli::User::Delete { name } => change(&to, "user", &name, Method::DELETE, EMPTY, "deleted").await,
    }
}

pub(crate) async fn token(RemoteCommand { command, to }: RemoteCommand<cli::Token, Remote>) -> Result {
    match command {
        cli::Token::List => list(&to, "/v1/tokens", tokens_text).await,
        cli::Token::Create(options) => create_token(options, &to).await,
        cli::Token::Revoke { id } => change(&to, "token", &id, Method::DELETE, EMPTY, "revoked").await,
    }
}

pub(crate) async fn ca(RemoteCommand { command, to }: RemoteCommand<cli::Ca, Remote>) -> Result {
    let text = |authority: &CertificateAuthority| authority.certificate.clone();
    match command {
        // Unlike `list`, this reads no status: that needs a permission, but reading the CA doesn't.
        cli::Ca::Show => show(&without_namespace(&to), Method::GET, "/v1/ca", EMPTY, text).await,
        cli::Ca::Rotate { force } => {
            let authority = admin(&to.endpoint)?.rotate_authority(force).await?;
            print(to.output(), &authority, text)?;
            if let Some(name) = context::replace_ca(&to.endpoint, &authority.certificate)? {
                note(&format!("context {name} has the new certificate"));
            }
            note("give the new certificate to all clients: until then, they also trust the retired key");
            Ok(())
        }
    }
}

async fn create_token(options: cli::NewToken, to: &Remote) -> Result {
    if options.founding {
        let token = JoinToken::founding().map_err(Failure::Founding)?;
        let response = json!({ "token": token.reveal() });
        return print_only_copy("token", to.output(), &response, |_| token.reveal().to_owned());
    }
    let kind = match (options.join, options.single_use) {
        (false, _) => TokenKind::User,
        (true, false) => TokenKind::Join,
        (true, true) => TokenKind::JoinOnce,
    };
    let request = NewToken { kind, user: options.user, ttl: options.ttl.map(|ttl| ttl.to_string()) };
    let admin = admin(&to.endpoint)?;
    // After the token is created, a failure would lose its only copy.
    let topology = if options.join { Some(admin.topology().await?) } else { None };
    let created = admin.create_token(&request).await?;
    if let Some(key) = created.access_key.as_ref().filter(|_| options.aws) {
        let variables = format!("AWS_ACCESS_KEY_ID={}\nAWS_SECRET_ACCESS_KEY={}", key.id, key.secret);
        return print_only_copy("token", to.output(), &created, |_| variables);
    }
    let Some(topology) = topology else {
        return print_only_copy("token", to.output(), &created, |created| created.token.clone());
    };
    let command = join_command(&created.token, &topology);
    let response = json!({ "token": created.token, "info": created.info, "command": command });
    print_only_copy("token", to.output(), &response, |_| command)
}

/// Returns the shell command that starts a further node, with the same ports as an existing one.
fn join_command(token: &str, topology: &Topology) -> String {
    let alive: Vec<_> = topology.nodes.iter().filter(|node| node.status == "alive").take(SEEDS_MAX).collect();
    let seeds = alive.iter().map(|node| node.node_addr.as_str()).collect::<Vec<_>>().join(",");
    let any_host = |addr: &str| {
        format!("{}:{}", if addr.starts_with('[') { "[::]" } else { "" }, port_of(addr).unwrap_or(0))
    };
    let mut options = vec!["--seeds".to_owned(), seeds];
    if let Some(node) = alive.first() {
        let (listen, public) = (any_host(&node.node_addr), any_host(&node.public_addr));
        options.extend(["--listen".to_owned(), listen, "--http-addr".to_owned(), public]);
    }
    if let Some(cluster) = topology.cluster.as_ref().filter(|it| it.name != clusterkit::CLUSTER_NAME_DEFAULT)
    {
        options.extend(["--cluster-name".to_owned(), cluster.name.clone()]);
    }
    let options = typed(options.iter().map(String::as_str));
    format!("{JOIN_TOKEN}={token} clusterkit serve --node-id \"$(uname -n)\" {options}")
}

fn roles_text(list: &RoleList) -> String {
    let rows = list.items.iter().map(|role| [role.name.clone(), role.permissions.join(" ")]);
    table::columns(["ROLE", "PERMISSIONS"], rows)
}

fn users_text(list: &UserList) -> String {
    let rows = list.items.iter().map(|user| [user.name.clone(), user.roles.join(" ")]);
    table::columns(["USER", "ROLES"], rows)
}

fn tokens_text(list: &TokenList) -> String {
    let rows = list.items.iter().map(|token| {
        let purpose = match token.kind {
            TokenKind::User => format!("user {}", token.user.as_deref().unwrap_or_default()),
            TokenKind::Join => "join".to_owned(),
            TokenKind::JoinOnce => "join, single use".to_owned(),
        };
        table::row([&token.id, &purpose, &token.created_at, &table::or_dash(token.expires_at.as_ref())])
    });
    table::columns(["ID", "FOR", "CREATED", "EXPIRES"], rows)
}

/// Changes the role, user or token with a name. `done` describes the result.
async fn change(to: &Remote, noun: &str, name: &str, method: Method, body: Bytes, done: &str) -> Result {
    let path = format!("/v1/{noun}s/{}", escaped(name));
    show(&without_namespace(to), method, &path, body, |_: &Changed| format!("{noun} {name} is {done}")).await
}

/// Prints the roles, users or tokens, and warns if the list may be outdated.
async fn list<T: DeserializeOwned + Serialize>(to: &Remote, path: &str, text: fn(&T) -> String) -> Result {
    let admin = admin(&to.endpoint)?;
    print(to.output(), &admin.get(path).await?, text)?;
    status::warn_if_outdated(&admin).await;
    Ok(())
}

fn without_namespace(to: &Remote) -> KvRemote {
    KvRemote { ns: None, remote: to.clone() }
}

#[cfg(test)]
mod tests {
    use clusterkit_api::cluster::Node;

    use super::*;

    #[test]
    fn a_node_joins_an_ipv6_cluster_on_ipv6_ports() {
        let (node_addr, public_addr) = ("[fd00::1]:7000".to_owned(), "10.0.0.1:8080".to_owned());
        let node = Node { status: "alive".to_owned(), node_addr, public_addr, ..Node::default() };
        let command = join_command("ckj_a", &Topology { nodes: vec![node], ..Topology::default() });
        assert!(command.ends_with("--listen '[::]:7000' --http-addr :8080"), "{command}");
    }
}
