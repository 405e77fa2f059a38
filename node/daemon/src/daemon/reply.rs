//! How a part of the daemon answers a command without making the event loop wait.

use futures::{FutureExt, future::BoxFuture};
use tokio::sync::oneshot;

use crate::{
    api::answer::{Answer, Refusal},
    control::Responder,
};

pub(super) type Outcome = Result<Answer, Refusal>;
/// A refusal at once, or the outcome to come.
pub(super) type Reply = Result<BoxFuture<'static, Outcome>, Refusal>;
/// Takes the outcome from another task or thread.
pub(super) type Promise = oneshot::Sender<Outcome>;

pub(super) fn now(answer: impl Into<Answer>) -> Reply {
    Ok(std::future::ready(Ok(answer.into())).boxed())
}

/// The work goes on even if the client does not wait for it.
pub(super) fn later<A: Into<Answer>>(
    work: impl Future<Output = Result<A, Refusal>> + Send + 'static,
) -> Reply {
    Ok(work.map(|outcome| outcome.map(Into::into)).boxed())
}

pub(super) fn promised(hand_over: impl FnOnce(Promise)) -> Reply {
    let (promise, outcome) = oneshot::channel();
    hand_over(promise);
    let broken = || Refusal::not_now("the daemon gave no answer; see `journalctl -u lifeboat`");
    later(outcome.map(move |it| it.unwrap_or_else(|_| Err(broken()))))
}

pub(super) fn send(responder: Responder, reply: Reply) {
    tokio::spawn(async move {
        let outcome = async { reply?.await }.await;
        let unwritable = |why| Refusal::not_now(format!("the answer cannot be written: {why}"));
        // A client that has gone needs no answer.
        let _ = match outcome.and_then(|answer| answer.to_json().map_err(unwritable)) {
            Ok(json) => responder.finish(&json).await,
            Err(Refusal::Wrong(why)) => responder.wrong(why).await,
            Err(Refusal::NotNow(why)) => responder.fail(why).await,
        };
    });
}
