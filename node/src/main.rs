//! The `lifeboat` program.

#[tokio::main]
async fn main() -> std::process::ExitCode {
    lifeboat::cli::main().await
}
