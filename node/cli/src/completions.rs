//! `lifeboat completions`: shell completion scripts.

use clap_complete::Shell;

use super::{args, failure::Failure, output::print};

/// Prints the script for a shell.
pub(super) fn run(shell: Shell) -> Result<(), Failure> {
    // Buffered, because the generator panics on a write error.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut args::command(), "lifeboat", &mut script);
    print(String::from_utf8_lossy(&script).trim_end())
}
