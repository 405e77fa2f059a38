//! `lifeboat demo`, with or without the dashboard.

use std::{future::pending, io, net::SocketAddr, path::PathBuf, time::Duration};

use tokio::sync::oneshot;

use super::{
    args::ClientArgs,
    connect::Daemon,
    failure::Failure,
    output::{is_verbose, remark},
    web::Server,
};
use lifeboat_demo::{Demo, DemoOptions, NobodyReads};

/// `web`: where to serve the dashboard.
pub(super) async fn run(
    options: DemoOptions,
    web: Option<SocketAddr>,
    battery: Option<Duration>,
    (failover, switch_off): (bool, bool),
) -> Result<(), Failure> {
    let mut demo = Demo::new(options).map_err(|wrong| Failure::Usage(format!("{wrong:#}")))?;
    demo.set_battery(battery);
    demo.set_verbose(is_verbose());
    demo.set_failover(failover);
    demo.set_switch_off(switch_off);
    let played = match web {
        None => demo.run().await,
        Some(address) => {
            let server = Server::bind(address, "address after --web").await?;
            remark(&format!("Dashboard: {} (it loads once the hosts have started)", server.url));
            let socket = demo.with_viewer();
            tokio::select! {
                played = demo.run() => played,
                served = serve(server, socket) => return served,
            }
        }
    };
    match played {
        Ok(true) => Ok(()),
        Ok(false) if failover => Err(Failure::other("not every VM ran exactly once")),
        Ok(false) => Err(Failure::other("not every VM arrived once, intact")),
        Err(error) if error.is::<NobodyReads>() => {
            Err(Failure::Output(io::ErrorKind::BrokenPipe.into()))
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns only on failure.
async fn serve(server: Server, socket: oneshot::Receiver<PathBuf>) -> Result<(), Failure> {
    // If the hosts do not start, the demo reports why.
    let Ok(socket) = socket.await else { return pending().await };
    server.serve(Daemon::find(&ClientArgs { socket: Some(socket), json: false }, None)?).await
}
