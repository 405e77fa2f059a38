//! The `lifeboat` program.

#[tokio::main]
async fn main() -> std::process::ExitCode {
    // Answers `--version` here, so that a new commit does not recompile the library.
    lifeboat::cli::args::command().version(lifeboat_version::version!()).get_matches();
    lifeboat::cli::main().await
}
