//! The version and commit that a program is built from.
//!
//! This is a macro because a build script would recompile the whole package after every commit.
//! The macro recompiles only the crate that calls it.

use std::{env, path::Path, process::Command};

use proc_macro::TokenStream;

/// Expands to the calling package's version and commit, such as `"0.2.0 (deba3da)"`.
///
/// Without git or a repository, it expands to the version alone. Uncommitted changes are not shown.
#[proc_macro]
pub fn version(_: TokenStream) -> TokenStream {
    let mut code = String::new();
    let mut suffix = String::new();
    if let Some(commit) = commit() {
        suffix = format!(" ({commit})");
        // Cargo recompiles the caller when an included file changes. Unused constants are not linked.
        for file in head_files() {
            code += &format!("const _: &[u8] = include_bytes!({file:?});");
        }
    }
    format!(r#"{{ {code} concat!(env!("CARGO_PKG_VERSION"), {suffix:?}) }}"#)
        .parse()
        .expect("the generated code is valid")
}

fn commit() -> Option<String> {
    // A source archive may have been unpacked inside an unrelated repository.
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;
    git(&["rev-parse", "--short=7", "HEAD"])
}

/// The files that change when `HEAD` moves. The reflog covers a branch that has no file of its own.
fn head_files() -> Vec<String> {
    let branch = git(&["symbolic-ref", "HEAD"]);
    ["HEAD", "logs/HEAD"]
        .into_iter()
        .chain(branch.as_deref())
        .filter_map(|name| git(&["rev-parse", "--path-format=absolute", "--git-path", name]))
        .filter(|file| Path::new(file).is_file())
        .collect()
}

fn git(arguments: &[&str]) -> Option<String> {
    let package = env::var_os("CARGO_MANIFEST_DIR")?;
    let output = Command::new("git").args(arguments).current_dir(package).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim_end().to_owned())
}
