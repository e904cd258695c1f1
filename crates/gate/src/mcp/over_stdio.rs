//! The one caller that has started the gate as its server.

use std::{
    io::{self, BufRead as _, Read as _},
    sync::Arc,
    time::Duration,
};

use rmcp::model::ErrorCode;
use tokio::{io::AsyncWriteExt as _, sync::mpsc, time::timeout};

use super::{
    MAX_CALLER_MESSAGE_BYTES, Server,
    conversation::Conversation,
    message::{self, INITIALIZE, Message},
};
use crate::{Refusal, session::Session};

/// For the caller to read why its open calls have ended.
const LAST_WORDS_WITHIN: Duration = Duration::from_secs(2);

/// Nothing for a line that is too long.
type Line = Option<Vec<u8>>;

pub async fn serve(server: &Arc<Server>, session: Session) -> Result<(), Refusal> {
    let conversation = Conversation::start(server, session);
    let mut listener =
        conversation.listen(conversation.session.clone()).expect("nobody listens to a new conversation");
    let (caller, messages) = mpsc::channel(1);
    let writing = tokio::spawn(write(messages));
    let announce = async {
        while let Some(message) = listener.next().await
            && caller.send(message).await.is_ok()
        {}
        std::future::pending().await
    };
    let outcome = tokio::select! {
        biased;
        why = conversation.router.ended() => if server.entrance.stopping().is_cancelled() { Ok(()) } else { Err(why) },
        () = take_messages(&conversation, &caller) => Ok(()),
        () = caller.closed() => Ok(()),
        () = announce => Ok(()),
    };
    conversation.end("the caller has left");
    drop(caller);
    if !matches!(timeout(LAST_WORDS_WITHIN, writing).await, Ok(Ok(Ok(())))) {
        tracing::debug!("the caller has not read all answers");
    }
    outcome
}

/// Until the input ends, and the calls that are open then have finished.
async fn take_messages(conversation: &Arc<Conversation>, caller: &mpsc::Sender<Message>) {
    let mut lines = read_lines();
    while let Some(line) = lines.recv().await {
        let answer = match line.as_deref().map(message::read) {
            Some(Ok(message)) => take(conversation, message, caller).await,
            Some(Err(unreadable)) => Some(unreadable.response()),
            None => {
                let text = format!("a message has up to {} MiB", MAX_CALLER_MESSAGE_BYTES >> 20);
                Some(message::error(None, ErrorCode::INVALID_REQUEST, text))
            }
        };
        if let Some(answer) = answer
            && caller.send(answer).await.is_err()
        {
            return;
        }
    }
    conversation.finish("the caller has left").await;
}

/// Returns the answer, if there is one at once.
async fn take(
    conversation: &Arc<Conversation>,
    message: Message,
    caller: &mpsc::Sender<Message>,
) -> Option<Message> {
    let Message::Request(request) = message else {
        if let Err(why) = conversation.tell(message).await {
            tracing::warn!("a notification or answer of the caller is not passed on: {why}");
        }
        return None;
    };
    // A script sends what follows without waiting, and that must not overtake it.
    let comes_first = request.request.method == INITIALIZE;
    match conversation.request(conversation.session.clone(), request.id, request.request, caller.clone()) {
        Ok(call) if comes_first => drop(call.await),
        Ok(_) => {}
        Err(answer) => return Some(*answer),
    }
    None
}

/// By a thread of its own: the runtime would wait at its end for a read that it has begun.
fn read_lines() -> mpsc::Receiver<Line> {
    let (sender, lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut input = io::stdin().lock();
        loop {
            let mut line = Vec::new();
            let line =
                match (&mut input).take(MAX_CALLER_MESSAGE_BYTES as u64 + 1).read_until(b'\n', &mut line) {
                    Ok(0) => return,
                    Ok(length) if length > MAX_CALLER_MESSAGE_BYTES && !line.ends_with(b"\n") => {
                        input.skip_until(b'\n').map(|_| None)
                    }
                    Ok(_) if line.trim_ascii().is_empty() => continue,
                    read => read.map(|_| Some(line)),
                };
            match line.map(|line| sender.blocking_send(line).is_ok()) {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => return tracing::warn!(%error, "the standard input cannot be read"),
            }
        }
    });
    lines
}

async fn write(mut messages: mpsc::Receiver<Message>) -> io::Result<()> {
    let mut output = tokio::io::stdout();
    while let Some(message) = messages.recv().await {
        output.write_all((message::write(&message) + "\n").as_bytes()).await?;
        output.flush().await?;
    }
    Ok(())
}
