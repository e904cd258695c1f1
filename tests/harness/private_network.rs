//! A network namespace that has only a loopback interface. It allows no inbound connections, and outbound ones only to the ports
//! that the test forwards.
//!
//! Creating a namespace requires root. Otherwise the process's own loopback is used, which only [`PrivateNetwork::is_isolated`]
//! reveals.

use std::fs::File;
use std::net::SocketAddr;
use std::process::Command;

use nix::errno::Errno;
use nix::sched::{CloneFlags, setns, unshare};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// The namespace is unnamed, and is destroyed when its last process exits.
#[derive(Debug)]
pub struct PrivateNetwork {
    namespace: Option<File>,
    forwarders: JoinSet<()>,
}

impl PrivateNetwork {
    /// # Panics
    ///
    /// If iproute2 is missing.
    #[must_use]
    pub fn create() -> Self {
        let namespace = on_own_thread(|| {
            match unshare(CloneFlags::CLONE_NEWNET) {
                Err(Errno::EPERM) => return None,
                result => result.expect("a network namespace"),
            }
            let up = Command::new("ip").args(["link", "set", "lo", "up"]).status();
            assert!(
                up.expect("iproute2 is installed").success(),
                "failed to bring up the loopback interface"
            );
            Some(File::open("/proc/thread-self/ns/net").expect("the namespace of this thread"))
        });
        Self { namespace, forwarders: JoinSet::new() }
    }

    /// Whether this is really a separate namespace.
    #[must_use]
    pub const fn is_isolated(&self) -> bool {
        self.namespace.is_some()
    }

    /// Runs `work` inside the namespace and blocks until it completes. Processes that it starts stay in the namespace.
    ///
    /// # Panics
    ///
    /// If `work` panics.
    pub fn inside<T: Send>(&self, work: impl AsyncFnOnce() -> T + Send) -> T {
        on_own_thread(|| {
            if let Some(namespace) = &self.namespace {
                setns(namespace, CloneFlags::CLONE_NEWNET).expect("the thread can enter the namespace");
            }
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(work())
        })
    }

    /// Forwards connections from inside the namespace to this loopback address outside. Requires a multi-threaded runtime.
    ///
    /// # Panics
    ///
    /// If the port is in use inside the namespace.
    pub fn forward_outbound(&mut self, address: SocketAddr) {
        if !self.is_isolated() {
            return;
        }
        let listener = self.inside(async || TcpListener::bind(address).await?.into_std());
        let listener = listener.and_then(TcpListener::from_std).expect("a free port");
        self.forwarders.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((mut inner, _)) = listener.accept().await {
                connections.spawn(async move {
                    let mut outer = TcpStream::connect(address).await?;
                    inner.set_nodelay(true).and(outer.set_nodelay(true))?;
                    copy_bidirectional(&mut inner, &mut outer).await
                });
            }
        });
    }
}

/// The namespace is a property of the thread, and the test's own thread must stay in the original one.
fn on_own_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(work).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
