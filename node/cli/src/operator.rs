//! `lifeboat keygen`, and `--operator-key`.

use std::path::{Path, PathBuf};

use clap::{Arg, ArgMatches, Command, value_parser};
use serde_json::Value;

use super::{
    failure::Failure,
    output::{print, remark},
};
use crate::{
    control::OPERATOR_KEY,
    identity::{IdentityError, NodeIdentity},
};

const FLAG: &str = "operator-key";
const COMMANDS: [&str; 10] = [
    "invite",
    "remove",
    "config",
    "recover",
    "resolve",
    "protect",
    "unprotect",
    "export",
    "kept",
    "failover",
];

pub(super) const HELP: &str = "\
Examples:
  lifeboat init a1 --site a --address 10.0.0.1 --confine --require-operator \"$(lifeboat keygen operator.key)\"

Keep the file off the hosts, and give it to a command with --operator-key.

Exit status:
  0  the file is written, and the public key is printed
  2  the file exists or cannot be written";

tokio::task_local! {
    static SECRET: Option<String>;
}

pub(super) fn add_flag(command: Command) -> Command {
    let flag = Arg::new(FLAG)
        .long(FLAG)
        .value_name("FILE")
        .env("LIFEBOAT_OPERATOR_KEY")
        .global(true)
        .value_parser(value_parser!(PathBuf));
    let flag = flag.help("Sign with this operator's key, from `lifeboat keygen`");
    COMMANDS
        .into_iter()
        .fold(command, |all, name| all.mut_subcommand(name, |one| one.arg(flag.clone())))
}

/// Runs a command with the key that its arguments name, if any.
pub(super) async fn with_key(
    given: &ArgMatches,
    command: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let file = given
        .subcommand()
        .filter(|(name, _)| COMMANDS.contains(name))
        .and_then(|(_, it)| it.get_one::<PathBuf>(FLAG));
    let key = file
        .map(|file| NodeIdentity::load(file).map_err(|error| unusable(file, &error)))
        .transpose()?;
    SECRET.scope(key.map(|it| data_encoding::BASE64.encode(&it.to_protobuf())), command).await
}

pub(super) fn has_key() -> bool {
    SECRET.try_with(Option::is_some).unwrap_or(false)
}

/// Adds the key of the running command to a request.
pub(super) fn attach(mut request: Value) -> Value {
    if let Ok(Some(secret)) = SECRET.try_with(Clone::clone) {
        request[OPERATOR_KEY] = secret.into();
    }
    request
}

pub(super) fn keygen(file: &Path) -> Result<(), Failure> {
    let key = NodeIdentity::generate();
    key.store(file).map_err(|error| unusable(file, &error))?;
    remark(&format!(
        "wrote {}. Its public key, for `init --require-operator` or [access] operator_keys:",
        file.display()
    ));
    print(&key.peer_id().to_string())
}

/// The error's own advice is for a host's key.
fn unusable(file: &Path, error: &IdentityError) -> Failure {
    let why = match error {
        IdentityError::Missing(_) => "there is no such file".into(),
        IdentityError::Exists(_) => "the file exists; choose another name".into(),
        IdentityError::ReadableByOthers { .. } => "others can read it; run chmod 600 on it".into(),
        IdentityError::Io { cause, .. } => cause.to_string(),
        _ => "it is not a file from `lifeboat keygen`".to_owned(),
    };
    Failure::Usage(format!("cannot use {} for an operator's key: {why}", file.display()))
}
