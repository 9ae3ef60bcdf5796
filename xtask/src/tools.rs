//! Programs of other projects that checks run, and the checks that only start such programs.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::servers;
use crate::steps::{StepError, require, run_command};

/// Maximum time until the admin page shows the death of a node, in milliseconds.
const PAGE_DELAY_MAX_MS: &str = "2000";

/// The directories and the binary that a check uses.
#[derive(Debug, Clone)]
pub struct Workspace {
    /// Root of the repository.
    pub root: PathBuf,
    /// Directory for build results.
    pub target: PathBuf,
    /// The binary `clusterkit` under test.
    pub server: PathBuf,
}

impl Workspace {
    /// Returns the path of a tool, and installs the tool below the target directory if it is missing. The step is skipped
    /// if that fails.
    pub(crate) fn tool(&self, name: &str) -> Result<PathBuf, StepError> {
        let mut install = Command::new("sh");
        install.arg(self.root.join("tools/install-tool.sh")).arg(name).arg(self.target.join("tools"));
        let output = install.stderr(Stdio::inherit()).output()?;
        if !output.status.success() {
            return Err(StepError::Skipped(format!("{name} is not installed, and could not be installed")));
        }
        Ok(String::from_utf8_lossy(&output.stdout).trim().into())
    }

    /// Returns an empty directory below the target directory.
    pub(crate) fn empty_dir(&self, name: &str) -> Result<PathBuf, StepError> {
        let dir = self.target.join(name);
        if dir.exists() {
            std::fs::remove_dir_all(&dir)?;
        }
        std::fs::create_dir_all(&dir)?;
        Ok(dir)
    }
}

fn npm(root: &Path, line: &str) -> Command {
    let mut command = Command::new("npm");
    command.args(line.split(' ')).current_dir(root.join("ui"));
    command
}

/// Installs the packages of the admin page, and runs one of its scripts: `build` or `check`.
pub fn run_page_script(root: &Path, script: &str) -> Result<(), StepError> {
    require("npm")?;
    run_command(&mut npm(root, "ci --ignore-scripts --no-audit --no-fund --loglevel=error"))?;
    run_command(npm(root, "run --silent").arg(script))
}

/// Checks that the embedded admin page is current, and tests it in Chromium. With `is_timed`, a page that shows a failure too
/// late fails the test.
pub fn test_page(workspace: &Workspace, is_timed: bool) -> Result<(), StepError> {
    run_page_script(&workspace.root, "check")?;
    if !servers::has_browser() {
        return Err(StepError::Skipped(
            "Chromium is not installed; run tools/install-chromium.sh as root".to_owned(),
        ));
    }
    let screenshots = workspace.empty_dir("screenshots")?;
    println!("the screenshots will be in {}", screenshots.display());
    let mut tests = npm(&workspace.root, "test --silent");
    tests.env("CLUSTERKIT", &workspace.server).env("SCREENSHOTS", screenshots);
    run_command(tests.envs(is_timed.then_some(("DELAY_MAX_MS", PAGE_DELAY_MAX_MS))))
}

/// Runs `deploy/check.py`. With `is_distribution`, builds the static binary first, and checks that one.
pub fn check_deployment(workspace: &Workspace, is_distribution: bool) -> Result<(), StepError> {
    require("python3")?;
    let (deploy, environment) = (workspace.root.join("deploy"), workspace.target.join("tools/python"));
    let mut install = Command::new(workspace.root.join("tools/install-python-packages.sh"));
    run_command(install.arg(&environment).arg(deploy.join("requirements.txt")))?;
    let mut check = Command::new(environment.join("bin/python"));
    check.arg(deploy.join("check.py"));
    if is_distribution {
        let built = Command::new(deploy.join("build-static.sh")).stderr(Stdio::inherit()).output()?;
        crate::steps::check(built.status)?;
        check.args([String::from_utf8_lossy(&built.stdout).trim(), "--distribution"]);
    } else {
        check.arg(&workspace.server);
    }
    // The script reports the checks that it skips for lack of a tool.
    for (variable, name) in [("HELM", "helm"), ("COMPOSE", "docker-compose")] {
        check.envs(workspace.tool(name).ok().map(|tool| (variable, tool)));
    }
    run_command(&mut check)
}
