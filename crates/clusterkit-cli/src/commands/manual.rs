//! `clusterkit completions` and `clusterkit man`: files for shells and packages, generated from the command line.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use clap::CommandFactory;
use clap_complete::Shell;

use crate::cli::Cli;
use crate::failure::{Failure, Result};
use crate::terminal;

pub(crate) fn completions(shell: Shell) -> Result {
    // `generate` panics if it can't write, for example into a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "clusterkit", &mut script);
    Ok(io::stdout().write_all(&script)?)
}

pub(crate) fn man_pages(dir: &Path) -> Result {
    let written = fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(Cli::command(), dir));
    written.map_err(Failure::file("write", dir))?;
    Ok(terminal::print(&format!("the man pages are in {}", dir.display()))?)
}
