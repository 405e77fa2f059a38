//! `lifeboat export`: writes a recovery point or a kept disk as images.
//!
//! The daemon writes only beside the replica. This command moves the result, with its own user's rights.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use clap::Args;

use super::points::{parse_at, request};
use crate::{
    api::points::{Exported, PointRequest},
    args::{ClientArgs, values::name},
    connect::Daemon,
    failure::Failure,
    legible,
    output::{print, print_json, remark},
    render::replicas::instant,
};

const HELP: &str = "\
Examples:
  lifeboat export db --at 2h
  lifeboat export db --output /backup
  lifeboat export --kept /var/lib/libvirt/images/db.qcow2.lifeboat-kept-1772356447

Each disk becomes a qcow2 image that needs no other file. A point is first written beside its replica, \
and needs the space there. No file is overwritten, and replication goes on.

Exit status:
  0  the images are written
  1  there is no such point or no space, or no daemon answers
  2  invalid arguments or configuration; nothing was written";

/// Write a recovery point or a kept disk as images.
#[derive(Debug, Args)]
#[command(after_long_help = HELP)]
pub(crate) struct ExportArgs {
    /// A name, a UUID, or a pattern that matches one VM.
    #[arg(value_parser = name, required_unless_present = "kept")]
    pub(super) vm: Option<String>,
    /// The newest point that is no later than this UTC time or age [default: the latest].
    #[arg(long, value_name = "TIME", value_parser = parse_at)]
    at: Option<u64>,
    /// A disk that Lifeboat has kept on this host, in place of a point.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["vm", "at"])]
    kept: Option<PathBuf>,
    /// The format that this file has [default: the .qcow2 or .raw in its name].
    #[arg(long, value_parser = ["qcow2", "raw"], conflicts_with = "vm")]
    input_format: Option<String>,
    /// Where the images go; needs the host that has the point [default: beside the replica or the file].
    #[arg(long, short, value_name = "DIRECTORY")]
    output: Option<PathBuf>,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

pub(super) async fn run(args: &ExportArgs, config: Option<&Path>) -> Result<(), Failure> {
    if let Some(wrong) = args.output.as_ref().filter(|it| !it.is_dir()) {
        return Err(Failure::Usage(format!(
            "{} is no directory; create it first",
            wrong.display()
        )));
    }
    let exported = match &args.kept {
        Some(file) => Exported { files: vec![of_kept(file, args)?], ..Exported::default() },
        None => of_point(&Daemon::find(&args.client, config)?, args).await?,
    };
    for disk in &exported.blank_disks {
        let disk = legible::name(disk);
        remark(&format!(
            "warning: {disk} was left out of replication, so its image is blank [disk-blank]"
        ));
    }
    if args.client.json {
        return print_json(&exported);
    }
    if let Some((host, time_ms)) = exported.host.as_ref().zip(exported.time_ms) {
        print(&format!("The point of {} is on {host} as:", instant(time_ms)))?;
    }
    exported.files.iter().try_for_each(|file| print(&legible::name(&file.to_string_lossy())))
}

async fn of_point(daemon: &Daemon, args: &ExportArgs) -> Result<Exported, Failure> {
    let export = PointRequest::Export {
        vm: args.vm.clone().unwrap_or_default(),
        at_ms: args.at,
        local: args.output.is_some(),
    };
    let mut exported: Exported = request(daemon, &export).await?;
    for file in &mut exported.files {
        let moved = args
            .output
            .as_ref()
            .zip(file.file_name())
            .map(|(directory, name)| directory.join(name));
        if let Some(moved) = moved.filter(|it| it.canonicalize().ok().as_ref() != Some(file)) {
            move_new(file, &moved)?;
            *file = moved;
        }
    }
    Ok(exported)
}

/// Deletes `from` only once `to` is durable.
fn move_new(from: &Path, to: &Path) -> Result<(), Failure> {
    match fs::hard_link(from, to) {
        Ok(()) => sync_directory(to).map_err(Failure::Output)?,
        Err(_) => write_new(Command::new("cp").arg("-T"), from, to)?,
    }
    fs::remove_file(from).and_then(|()| sync_directory(from)).map_err(|error| {
        let (from, to) = (from.display(), to.display());
        Failure::other(format!("{to} is written, but {from} stays ({error}); delete it"))
    })
}

fn sync_directory(file: &Path) -> io::Result<()> {
    File::open(file.parent().unwrap_or(file))?.sync_all()
}

fn of_kept(file: &Path, args: &ExportArgs) -> Result<PathBuf, Failure> {
    let file = file.canonicalize().map_err(|error| {
        Failure::Usage(format!("{}: {error}; `lifeboat kept` lists the kept disks", file.display()))
    })?;
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    // A guest can write a qcow2 header to its raw disk, and name any file of the host in it.
    let named = name.rsplit('.').find(|it| ["qcow2", "raw"].contains(it));
    let format = args.input_format.as_deref().or(named).ok_or_else(|| {
        Failure::Usage(format!(
            "the name {name} does not give its format; add --input-format, as in the VM's definition"
        ))
    })?;
    let new = format!("{}.export.qcow2", name.replace(".lifeboat-", "."));
    let image = args.output.as_ref().map_or_else(
        || file.with_file_name(&new),
        |directory| Path::new(".").join(directory).join(&new),
    );
    write_new(
        Command::new("qemu-img").args(["convert", "-f", format, "-O", "qcow2"]),
        &file,
        &image,
    )
    .map(|()| image)
}

/// Has a command write `to`, which must not exist.
fn write_new(command: &mut Command, from: &Path, to: &Path) -> Result<(), Failure> {
    let failed = |why: String| {
        Failure::other(format!(
            "cannot write {} ({why}); {} is unchanged",
            to.display(),
            from.display()
        ))
    };
    File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(to)
        .map_err(|error| failed(error.to_string()))?;
    let why = match command.arg("--").arg(from).arg(to).output() {
        Ok(done) if done.status.success() => {
            match File::open(to).and_then(|it| it.sync_all()).and_then(|()| sync_directory(to)) {
                Ok(()) => return Ok(()),
                Err(error) => error.to_string(),
            }
        }
        Ok(done) => String::from_utf8_lossy(&done.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    // The first error says more.
    let _ = fs::remove_file(to);
    Err(failed(why))
}
