//! The stdio transport, for a single caller that has started the gate as its MCP server.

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

/// How long the caller has to read the errors that explain why its open calls ended.
const LAST_WORDS_WITHIN: Duration = Duration::from_secs(2);

/// `None` stands for a line that is too long.
type Line = Option<Vec<u8>>;

pub async fn serve(server: &Arc<Server>, session: Session) -> Result<(), Refusal> {
    let conversation = Conversation::start(server, session);
    let mut listener =
        conversation.listen(conversation.session.clone()).expect("a new conversation has no listener");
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
        refusal = conversation.router.ended() => if server.entrance.stopping().is_cancelled() { Ok(()) } else { Err(refusal) },
        () = take_messages(&conversation, &caller) => Ok(()),
        () = caller.closed() => Ok(()),
        () = announce => Ok(()),
    };
    conversation.end("the caller has left");
    drop(caller);
    if !matches!(timeout(LAST_WORDS_WITHIN, writing).await, Ok(Ok(Ok(())))) {
        tracing::debug!("the caller has not read all responses");
    }
    outcome
}

/// Handles the caller's messages until stdin is closed and the open calls have finished.
async fn take_messages(conversation: &Arc<Conversation>, caller: &mpsc::Sender<Message>) {
    let mut lines = read_lines();
    while let Some(line) = lines.recv().await {
        let response = match line.as_deref().map(message::read) {
            Some(Ok(message)) => take(conversation, message, caller).await,
            Some(Err(unreadable)) => Some(unreadable.response()),
            None => {
                let text = format!("a message may be at most {} MiB", MAX_CALLER_MESSAGE_BYTES >> 20);
                Some(message::error(None, ErrorCode::INVALID_REQUEST, text))
            }
        };
        if let Some(response) = response
            && caller.send(response).await.is_err()
        {
            return;
        }
    }
    conversation.finish("the caller has left").await;
}

/// Handles one message, and returns the response if there is an immediate one.
async fn take(
    conversation: &Arc<Conversation>,
    message: Message,
    caller: &mpsc::Sender<Message>,
) -> Option<Message> {
    let Message::Request(request) = message else {
        if let Err(refusal) = conversation.tell(message).await {
            tracing::warn!("a notification or response from the caller is not passed on: {refusal}");
        }
        return None;
    };
    // A script may send further requests without waiting, and they must not overtake `initialize`.
    let is_initialize = request.request.method == INITIALIZE;
    match conversation.request(conversation.session.clone(), request.id, request.request, caller.clone()) {
        Ok(call) if is_initialize => drop(call.await),
        Ok(_) => {}
        Err(response) => return Some(*response),
    }
    None
}

/// Reads stdin on a dedicated thread, because a pending read would block the runtime's shutdown.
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
                Err(error) => return tracing::warn!(%error, "failed to read standard input"),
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
