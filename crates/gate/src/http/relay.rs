//! A request that is under way: its bodies stream, it can be cut, and it goes on record however it ends.

use std::{
    future::pending,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::stream;
use http::StatusCode;
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Incoming;
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{Body, BodyError, Mask, connection::STALL, full};
use crate::{
    Cause, Refusal, Request,
    judge::Rules,
    record::{Call, Outcome},
    session::{Login, Session},
};

/// How long the upstream may be silent, before its answer and within it.
pub(super) const SILENCE: Duration = Duration::from_secs(600);
const CALLER_LEFT: &str = "the caller left";

pub(super) struct Exchange {
    pub session: Session,
    pub method: String,
    pub path: String,
    pub query: Option<String>,
    outcome: Option<Outcome>,
    began: Instant,
    rules: watch::Receiver<Arc<Rules>>,
    bytes: u64,
    over: CancellationToken,
}

impl Exchange {
    /// From here on no change of the rules is missed.
    pub(super) fn begin(session: Session, method: String, path: String, query: Option<String>) -> Self {
        let (began, rules, over) = (Instant::now(), session.rules(), CancellationToken::new());
        Self { session, method, path, query, outcome: None, began, rules, bytes: 0, over }
    }

    pub(super) fn end(mut self, outcome: Outcome, bytes: u64) {
        (self.outcome, self.bytes) = (Some(outcome), bytes);
    }

    pub(super) fn request(&self) -> Request<'_> {
        Request::Http { method: &self.method, path: &self.path }
    }

    /// Does `work`, unless the session or the login ends first, or new rules forbid the request.
    pub(super) async fn unless_cut<T>(
        &self,
        login: Option<&Login>,
        work: impl Future<Output = T>,
    ) -> Result<T, Refusal> {
        let login_ended = async {
            match login {
                Some(login) => login.ended().await,
                None => pending().await,
            }
        };
        let forbidden = async {
            let mut rules = self.rules.clone();
            while rules.changed().await.is_ok() {
                if let Err(refusal) = self.session.judge(&self.request()) {
                    return refusal;
                }
            }
            pending().await
        };
        tokio::select! {
            biased;
            refusal = self.session.ended() => Err(refusal),
            refusal = login_ended => Err(refusal),
            refusal = forbidden => Err(refusal),
            done = work => Ok(done),
        }
    }

    /// The caller's body for the upstream. It fails when the exchange is over, so that a part never looks like the whole.
    pub(super) fn upload(&self, body: Incoming) -> Body {
        let chunks = stream::try_unfold((body, self.over.clone()), |(mut body, over)| async move {
            let chunk = over.run_until_cancelled(timeout(STALL, next_chunk(&mut body))).await;
            let chunk =
                chunk.ok_or("the request was cut")?.map_err(|_| "the caller's body has stalled")??;
            Ok::<_, BodyError>(chunk.map(|chunk| (Frame::data(chunk), (body, over))))
        });
        StreamBody::new(chunks).boxed_unsync()
    }

    /// The upstream's body for the caller. A task of its own moves it, so a caller that stops reading is cut all the same.
    pub(super) fn download(
        self,
        status: StatusCode,
        body: Incoming,
        login: Option<Login>,
        mask: Mask,
    ) -> Body {
        let whole =
            if status.as_u16() < 400 { Outcome::Done } else { Outcome::Failed(status.as_str().to_owned()) };
        if body.is_end_stream() {
            self.end(whole, 0);
            return full(Bytes::new());
        }
        let (sender, receiver) = mpsc::channel(1);
        tokio::spawn(async move {
            let mut bytes = 0;
            let moved =
                self.unless_cut(login.as_ref(), pump(&self.session, body, mask, &sender, &mut bytes)).await;
            self.end(moved.flatten().map_or_else(|cut| Outcome::Cut(cut.message), |()| whole), bytes);
        });
        let chunks = stream::try_unfold(Some(receiver), |receiver| async move {
            let Some(mut receiver) = receiver else { return Ok::<_, BodyError>(None) };
            let Piece { bytes, is_last } = receiver.recv().await.ok_or("the answer was cut")?;
            Ok(Some((Frame::data(bytes), (!is_last).then_some(receiver))))
        });
        StreamBody::new(chunks).boxed_unsync()
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.over.cancel();
        self.session.record(Call {
            began: self.began,
            protocol: "http",
            what: format!("{} {}", self.method, self.path).into(),
            literals: self.query.take(),
            outcome: self.outcome.take().unwrap_or_else(|| Outcome::Cut(CALLER_LEFT.into())),
            rows: 0,
            bytes: self.bytes,
            approved_by: None,
        });
    }
}

struct Piece {
    bytes: Bytes,
    is_last: bool,
}

async fn pump(
    session: &Session,
    mut body: Incoming,
    mask: Mask,
    caller: &mpsc::Sender<Piece>,
    spent: &mut u64,
) -> Result<(), Refusal> {
    let broken = |message: &str| Refusal::new(Cause::Unavailable, message, "");
    let mut mask = mask.stream();
    loop {
        let chunk = tokio::select! {
            chunk = timeout(SILENCE, next_chunk(&mut body)) => chunk,
            () = caller.closed() => return Err(broken(CALLER_LEFT)),
        };
        let chunk = chunk
            .map_err(|_| broken("the upstream fell silent"))?
            .map_err(|_| broken("the upstream broke off"))?;
        let is_last = chunk.is_none() || body.is_end_stream();
        let bytes = mask.push(chunk.unwrap_or_default(), is_last);
        session.spend(0, bytes.len() as u64)?;
        *spent += bytes.len() as u64;
        caller.send(Piece { bytes, is_last }).await.map_err(|_| broken(CALLER_LEFT))?;
        if is_last {
            return Ok(());
        }
    }
}

/// Trailers are dropped: they are headers that nobody has looked at.
async fn next_chunk(body: &mut Incoming) -> Result<Option<Bytes>, hyper::Error> {
    while let Some(frame) = body.frame().await {
        if let Ok(chunk) = frame?.into_data() {
            return Ok(Some(chunk));
        }
    }
    Ok(None)
}
