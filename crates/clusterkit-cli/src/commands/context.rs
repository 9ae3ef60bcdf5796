//! `clusterkit context`, and which node and credentials a command uses.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

use clusterkit::security::JoinToken;
use clusterkit_api::text::from_base64;
use clusterkit_client::{Admin, Options};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{print, table};
use crate::cli::{self, Endpoint, URL_DEFAULT};
use crate::config::{ConfigError, environment, read_secret, text_of_variable};
use crate::failure::{Failure, Result};
use crate::terminal;

/// The file of contexts, in the user's configuration directory.
const FILE: &str = "clusterkit/contexts.toml";
/// Maximum length of a chain of symbolic links, as in Linux. Reading the file fails for a longer chain.
const LINKS_MAX: usize = 40;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Contexts {
    current: Option<String>,
    #[serde(default)]
    contexts: BTreeMap<String, Context>,
}

/// How to reach a cluster.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Context {
    url: String,
    /// Certificates in PEM format.
    ca: Option<String>,
    token: Option<String>,
}

pub(crate) fn run(command: cli::Context) -> Result {
    let done = match command {
        cli::Context::List(format) => {
            let all = Contexts::load()?;
            let is_current = |name| all.current.as_ref() == Some(name);
            let rows = all.contexts.iter().map(|(name, context)| {
                table::row([&if is_current(name) { "*" } else { "" }, name, &context.url])
            });
            let mut items = Vec::new();
            for (name, context) in &all.contexts {
                items.push(json!({ "name": name, "url": context.url, "current": is_current(name) }));
            }
            let text = table::columns(["CURRENT", "NAME", "URL"], rows);
            return print(format.output(), &json!({ "items": items }), |_| text);
        }
        cli::Context::Add { name, url, ca, token_file } => {
            let context = Context { url, ..Context::default() }
                .with(ca.as_deref(), read_token(token_file.as_deref(), Some(environment::TOKEN))?)?;
            Admin::with_options(&context.url, &context.options())?;
            Contexts::update(|all| {
                all.contexts.insert(name.clone(), context);
                let current = all.current.get_or_insert_with(|| name.clone());
                Ok(format!("context {name} is saved; the current context is {current}"))
            })
        }
        cli::Context::Select { name } => Contexts::update(|all| {
            all.find(&name)?;
            Ok(format!("the current context is {}", all.current.insert(name)))
        }),
        cli::Context::Remove { name } => Contexts::update(|all| {
            all.find(&name)?;
            all.contexts.remove(&name);
            all.current.take_if(|current| *current == name);
            Ok(format!("context {name} is removed"))
        }),
    };
    Ok(terminal::print(&done?)?)
}

/// Returns the URL of the node that a command asks, and the options with its credentials.
///
/// Credentials are never sent to another cluster by accident: a named context hides the environment, and the current
/// context applies only without a URL.
pub(crate) fn resolve(endpoint: &Endpoint) -> Result<(String, Options)> {
    let variable = |name| endpoint.named_context().is_none().then_some(name);
    let text = |name| variable(name).and_then(text_of_variable);
    let saved = match endpoint.context_in_use()? {
        Some(name) => Contexts::load()?.find(&name)?.clone(),
        None => {
            // The client libraries accept a list of addresses in this variable.
            let first = text(environment::URL).and_then(|list| list.split(',').next().map(str::to_owned));
            Context { url: first.unwrap_or_else(|| URL_DEFAULT.to_owned()), ..Context::default() }
        }
    };
    let ca = endpoint.ca.clone().or_else(|| text(environment::CA));
    let cache = &endpoint.token.0;
    let token = match cache.get() {
        Some(token) => token.clone(),
        None => read_token(endpoint.token_file.as_deref(), variable(environment::TOKEN))?,
    };
    let context = saved.with(ca.as_deref().map(Path::new), cache.get_or_init(|| token).clone())?;
    Ok((endpoint.url.as_ref().unwrap_or(&context.url).clone(), context.options()))
}

/// Like [`read_secret`], but refuses empty standard input: the command must not continue with other credentials.
fn read_token(file: Option<&Path>, variable: Option<&str>) -> Result<Option<String>> {
    match read_secret(file, variable)? {
        None if file.is_some() => Err(ConfigError::NoTokenInInput.into()),
        token => Ok(token),
    }
}

/// Replaces the CA of the context that a command uses, if the context has one. Returns the name of that context.
pub(crate) fn replace_ca(endpoint: &Endpoint, certificate: &str) -> Result<Option<String>> {
    // `--url` can name another cluster.
    let Some(name) = endpoint.context_in_use()?.filter(|_| endpoint.url.is_none()) else { return Ok(None) };
    Contexts::update(|all| {
        // The public port may have a certificate of another CA, which the context has to keep.
        let has_cluster_ca =
            |context: &&mut Context| context.trusted().is_some_and(|pem| is_cluster_ca(&pem));
        let Some(context) = all.contexts.get_mut(&name).filter(has_cluster_ca) else { return Ok(None) };
        context.ca = Some(certificate.to_owned());
        Ok(Some(name))
    })
}

/// Returns true if `pem` is a single certificate, with the name that clusters give their CAs.
fn is_cluster_ca(pem: &str) -> bool {
    if pem.matches("-----BEGIN").count() != 1 {
        return false;
    }
    let base64: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
    from_base64(&base64).is_some_and(|der| String::from_utf8_lossy(&der).contains("ClusterKit CA "))
}

impl Endpoint {
    /// Returns the options that reach another node of the same cluster with the same credentials.
    pub(crate) fn at(self, url: String) -> Self {
        Self { url: Some(url), context: self.context_in_use().ok().flatten(), ..self }
    }

    /// Returns the context that `--context` or the environment names.
    pub(crate) fn named_context(&self) -> Option<String> {
        self.context.clone().or_else(|| text_of_variable(environment::CONTEXT))
    }

    /// Returns the options with which a displayed command uses `context`, and the same CA and token.
    pub(super) fn credential_options<'a>(
        &'a self,
        context: Option<&'a str>,
    ) -> impl Iterator<Item = &'a str> {
        let token_file = self.token_file.as_deref().and_then(Path::to_str);
        let named = [("--context", context), ("--ca", self.ca.as_deref()), ("--token-file", token_file)];
        named.into_iter().filter_map(|(name, value)| Some([name, value?])).flatten()
    }

    pub(super) fn context_in_use(&self) -> Result<Option<String>> {
        match self.named_context() {
            None if self.url.is_none() && text_of_variable(environment::URL).is_none() => {
                Ok(Contexts::load()?.current)
            }
            named => Ok(named),
        }
    }
}

impl Context {
    /// Replaces the CA and the token, if new ones are given.
    fn with(self, ca: Option<&Path>, token: Option<String>) -> Result<Self> {
        let read = |file: &Path| {
            fs::read_to_string(file)
                .map_err(|source| ConfigError::Unreadable { file: file.to_owned(), source })
        };
        Ok(Self { url: self.url, ca: ca.map(read).transpose()?.or(self.ca), token: token.or(self.token) })
    }

    /// Returns the certificates that nodes are verified with. A founding token contains one.
    fn trusted(&self) -> Option<String> {
        self.ca.clone().or_else(|| self.token.as_ref()?.parse::<JoinToken>().ok()?.authority_pem())
    }

    fn options(&self) -> Options {
        let options = self.token.iter().fold(Options::default(), Options::bearer_token);
        self.trusted().into_iter().fold(options, Options::ca_certificates)
    }
}

impl Contexts {
    fn load() -> Result<Self> {
        let Some(file) = file() else { return Ok(Self::default()) };
        let contexts = match fs::read_to_string(&file) {
            // The whole error would quote a line, which may have a token.
            Ok(text) => toml::from_str(&text).map_err(|error| io::Error::other(error.message())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
        };
        contexts.map_err(Failure::file("read", &file))
    }

    /// Changes the file. Other commands that change it wait meanwhile, so `change` must not wait for input.
    fn update<T>(change: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let file = file().ok_or(Failure::NoHome)?;
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(directory_of(&file));
        created.map_err(Failure::file("write", &file))?;
        let file = link_target(file);
        let directory = directory_of(&file);
        let lock = fs::File::open(directory).map_err(Failure::file("write", &file))?;
        lock.lock().map_err(Failure::file("lock", directory))?;
        let mut all = Self::load()?;
        let before = all.clone();
        let result = change(&mut all)?;
        let write = || {
            // Only the owner can read a temporary file.
            let mut temporary = tempfile::NamedTempFile::new_in(directory)?;
            temporary.write_all(toml::to_string(&all).map_err(io::Error::other)?.as_bytes())?;
            temporary.as_file().sync_all()?;
            temporary.persist(&file).map(drop).map_err(io::Error::from)
        };
        if all != before {
            write().map_err(Failure::file("write", &file))?;
        }
        Ok(result)
    }

    fn find(&self, name: &str) -> Result<&Context> {
        self.contexts.get(name).ok_or_else(|| Failure::UnknownContext { name: name.to_owned() })
    }
}

fn file() -> Option<PathBuf> {
    let variable = |name| env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from);
    Some(variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")))?.join(FILE))
}

fn directory_of(file: &Path) -> &Path {
    file.parent().unwrap_or(file)
}

/// Follows symbolic links, even to a file that doesn't exist yet, so that a write replaces the target and not a link.
fn link_target(mut path: PathBuf) -> PathBuf {
    for _ in 0..LINKS_MAX {
        let Ok(target) = fs::read_link(&path) else { break };
        path = directory_of(&path).join(target);
    }
    path
}
