//! The server's side of one conversation, whichever way the server is reached.

use std::{
    collections::BTreeMap,
    future::pending,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
use serde_json::{Value, json};
use tokio::{sync::Notify, time::timeout};

use super::{
    Server,
    message::{
        self, CANCELLED, INITIALIZE, INITIALIZED, Invocation, LISTEN, Message, SET_LEVEL, SUBSCRIBE,
        UNSUBSCRIBE,
    },
    process::{InUse, Process},
    remote::Remote,
    router::{Mailbox, Router},
    subject::MAX_SUBSCRIPTIONS,
    unavailable,
};
use crate::{Refusal, session::Session};

/// For a message that gets no answer, and for a new process to take up a session.
const TIMEOUT: Duration = Duration::from_secs(60);
/// For a stream to end after its answer, which saves its connection; and for a cancellation to be taken.
const LINGER: Duration = Duration::from_secs(2);
/// After a login was revoked, or there was none.
const RESTART_PAUSE: Duration = Duration::from_secs(2);

pub struct Upstream {
    server: Arc<Server>,
    session: Session,
    router: Arc<Router>,
    remote: Option<Arc<Remote>>,
    process: tokio::sync::Mutex<Option<Process>>,
    setup: Mutex<Setup>,
    initialized: Notify,
}

/// What a new process has to be told to go on with a session.
#[derive(Clone, Default)]
struct Setup {
    has_served: bool,
    initialize: Option<Invocation>,
    level: Option<Invocation>,
    subscriptions: BTreeMap<String, Invocation>,
}

/// Why no answer will come.
#[derive(Clone)]
pub enum Interruption {
    /// A newer login is in use. Only calls that listen get this.
    Replaced,
    Failed(Refusal),
}

/// A request that the server has, or is about to get. Dropped before the answer, it is cancelled.
pub struct Exchange {
    /// What the caller has said when it cancelled.
    pub reason: Option<Value>,
    mailbox: Mailbox,
    /// Sends the request, and ends when nothing more can come.
    transfer: Result<BoxFuture<'static, Interruption>, Interruption>,
    cancel: Cancel,
    is_answered: bool,
    server: Arc<Server>,
}

enum Cancel {
    ByClosing,
    Remote(Arc<Remote>),
    Process(Process),
}

impl Upstream {
    pub fn new(server: Arc<Server>, session: Session, router: Arc<Router>) -> Self {
        let remote = || Arc::new(Remote::new(Arc::clone(&server), session.clone(), Arc::clone(&router)));
        Self {
            remote: server.settings.endpoint.is_some().then(remote),
            server,
            session,
            router,
            process: tokio::sync::Mutex::default(),
            setup: Mutex::default(),
            initialized: Notify::new(),
        }
    }

    pub async fn call(&self, request: Invocation) -> Result<Exchange, Refusal> {
        let takes_strays = request.method != LISTEN;
        self.exchange(request, takes_strays).await
    }

    /// A request of the gate's own.
    pub async fn ask(&self, request: Invocation) -> Result<Message, Refusal> {
        self.exchange(request, false).await?.answer().await
    }

    /// For a message that gets no answer.
    pub async fn tell(&self, message: &Message) -> Result<(), Refusal> {
        let send = async {
            if let Some(remote) = &self.remote {
                return remote.tell(message).await;
            }
            let (process, _in_use) = self.process().await?;
            process.send(message).await;
            Ok(())
        };
        timeout(TIMEOUT, send).await.unwrap_or_else(|_| Err(unavailable("the server takes no messages")))?;
        if matches!(message, Message::Notification(sent) if sent.method == INITIALIZED) {
            self.initialized.notify_one();
        }
        Ok(())
    }

    /// Notes what a request that has succeeded means for the session.
    pub fn remember(&self, request: &Invocation) {
        let mut setup = self.setup();
        setup.has_served = true;
        match (request.method.as_str(), request.text("uri")) {
            (INITIALIZE, _) => setup.initialize = Some(request.clone()),
            (SET_LEVEL, _) => {
                setup.level = Some(Invocation::new(SET_LEVEL, json!({"level": request.text("level")})))
            }
            (SUBSCRIBE, Some(uri)) => {
                setup.subscriptions.insert(uri.to_owned(), Invocation::new(SUBSCRIBE, json!({"uri": uri})));
            }
            (UNSUBSCRIBE, Some(uri)) => drop(setup.subscriptions.remove(uri)),
            _ => {}
        }
    }

    /// Whether any request has succeeded.
    pub fn has_served(&self) -> bool {
        self.setup().has_served
    }

    pub fn may_subscribe(&self) -> bool {
        self.setup().subscriptions.len() < MAX_SUBSCRIPTIONS
    }

    /// Sees to it that a session goes on hearing from the server between calls. It never returns.
    pub async fn keep_listening(&self) {
        self.initialized.notified().await;
        if let Some(remote) = &self.remote {
            remote.listen().await;
            return pending().await;
        }
        loop {
            // It lets go of the process at once, so that the process can be replaced.
            let process = self.process().await.map(|(process, _)| process);
            let is_replaced = match process {
                Ok(process) => matches!(process.ended().await, Interruption::Replaced),
                Err(_) => false,
            };
            if !is_replaced {
                tokio::time::sleep(RESTART_PAUSE).await;
            }
        }
    }

    /// A process ends by itself with the conversation.
    pub async fn close(&self) {
        if let Some(remote) = &self.remote {
            remote.farewell(None).await;
        }
    }

    async fn exchange(&self, request: Invocation, takes_strays: bool) -> Result<Exchange, Refusal> {
        let listens = request.method == LISTEN;
        let Some(remote) = self.remote.clone() else {
            let (process, in_use) = self.process().await?;
            return Ok(self.exchange_with(process, request, takes_strays, (!listens).then_some(in_use)));
        };
        let is_stateless = self.router.version.get().is_none();
        let cancel = if is_stateless { Cancel::ByClosing } else { Cancel::Remote(Arc::clone(&remote)) };
        let (mailbox, request) = self.router.open(request, takes_strays);
        let id = mailbox.id;
        let transfer = async move { remote.call(id, request, listens).await };
        Ok(Exchange::new(&self.server, mailbox, transfer.boxed(), cancel))
    }

    fn exchange_with(
        &self,
        process: Process,
        request: Invocation,
        strays: bool,
        in_use: Option<InUse>,
    ) -> Exchange {
        let (mailbox, request) = self.router.open(request, strays);
        let cancel = Cancel::Process(process.clone());
        let transfer = async move {
            let _in_use = in_use;
            process.send(&request).await;
            drop(request);
            process.ended().await
        };
        Exchange::new(&self.server, mailbox, transfer.boxed(), cancel)
    }

    /// The one that runs, or a new one with the current login.
    async fn process(&self) -> Result<(Process, InUse), Refusal> {
        let mut current = self.process.lock().await;
        if let Some(process) = current.as_ref()
            && let Some(in_use) = process.enter()
        {
            return Ok((process.clone(), in_use));
        }
        if self.router.has_ended() {
            return Err(self.router.ended().await);
        }
        let (process, in_use) =
            Process::start(&self.server, &self.router, self.session.login().await?).await?;
        // Also when the call that waits for it is cancelled: a process that has half of the session is of no use.
        let failure = EndUnlessDone(Some(&self.router));
        let taken_up = timeout(TIMEOUT, self.take_up(&process)).await;
        taken_up.unwrap_or_else(|_| Err(unavailable("the new process of the server does not answer")))?;
        failure.done();
        *current = Some(process.clone());
        Ok((process, in_use))
    }

    async fn take_up(&self, process: &Process) -> Result<(), Refusal> {
        let Setup { initialize, level, subscriptions, .. } = self.setup().clone();
        let Some(initialize) = initialize else { return Ok(()) };
        if let Message::Error(_) =
            self.exchange_with(process.clone(), initialize, false, None).answer().await?
        {
            return Err(unavailable("the new process of the server refuses the session"));
        }
        process.send(&Message::Notification(Invocation::new(INITIALIZED, Value::Null))).await;
        for request in level.into_iter().chain(subscriptions.into_values()) {
            self.exchange_with(process.clone(), request, false, None).answer().await?;
        }
        Ok(())
    }

    fn setup(&self) -> MutexGuard<'_, Setup> {
        self.setup.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct EndUnlessDone<'a>(Option<&'a Router>);

impl EndUnlessDone<'_> {
    fn done(mut self) {
        self.0 = None;
    }
}

impl Drop for EndUnlessDone<'_> {
    fn drop(&mut self) {
        if let Some(router) = self.0 {
            router.end(unavailable(
                "the server was started with a new login, and has not taken up the session",
            ));
        }
    }
}

impl Exchange {
    fn new(
        server: &Arc<Server>,
        mailbox: Mailbox,
        transfer: BoxFuture<'static, Interruption>,
        cancel: Cancel,
    ) -> Self {
        Self {
            reason: None,
            mailbox,
            transfer: Ok(transfer),
            cancel,
            is_answered: false,
            server: Arc::clone(server),
        }
    }

    /// The last one is the answer.
    pub async fn next(&mut self) -> Result<Message, Interruption> {
        let message = loop {
            let end = match &mut self.transfer {
                Ok(transfer) => tokio::select! {
                    biased;
                    Some(message) = self.mailbox.messages.recv() => break message,
                    end = transfer => end,
                },
                Err(end) => break self.mailbox.messages.try_recv().map_err(|_| end.clone())?,
            };
            self.transfer = Err(end);
        };
        self.is_answered = message::is_answer(&message);
        Ok(message)
    }

    async fn answer(mut self) -> Result<Message, Refusal> {
        loop {
            match self.next().await {
                Ok(message) if self.is_answered => return Ok(message),
                Ok(_) => {}
                Err(Interruption::Failed(why)) => return Err(why),
                Err(Interruption::Replaced) => return Err(unavailable("the server has been replaced")),
            }
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let mut params = json!({"requestId": self.mailbox.id});
        if let Some(reason) = self.reason.take() {
            params["reason"] = reason;
        }
        let cancellation = Message::Notification(Invocation::new(CANCELLED, params));
        let transfer = std::mem::replace(&mut self.transfer, Err(Interruption::Replaced));
        let rest = match (self.is_answered, std::mem::replace(&mut self.cancel, Cancel::ByClosing), transfer)
        {
            (true, Cancel::ByClosing | Cancel::Remote(_), Ok(transfer)) => transfer.map(drop).boxed(),
            (false, Cancel::Remote(remote), _) => {
                async move { remote.farewell(Some(&cancellation)).await }.boxed()
            }
            (false, Cancel::Process(process), _) => async move { process.send(&cancellation).await }.boxed(),
            (true, _, _) | (false, Cancel::ByClosing, _) => return,
        };
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            self.server.tasks.spawn_on(timeout(LINGER, rest), &runtime);
        }
    }
}
