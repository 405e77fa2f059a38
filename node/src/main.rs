//! The `lifeboat` program.

use std::process::ExitCode;

#[cfg(target_env = "gnu")]
mod allocator;

fn main() -> ExitCode {
    #[cfg(target_env = "gnu")]
    allocator::limit();
    run()
}

#[tokio::main]
async fn run() -> ExitCode {
    // Answers `--version` here, so that a new commit does not recompile the library.
    lifeboat::cli::args::command().version(lifeboat_version::version!()).get_matches();
    lifeboat::cli::main().await
}
