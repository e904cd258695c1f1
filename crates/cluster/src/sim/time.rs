//! Virtual time and tasks of a simulation. Nothing here may be called outside [`run`].
//!
//! Tasks run on one thread, in the order in which they were woken. When none can continue, the clock jumps to the next
//! timer. Timers with the same deadline fire in the order of their creation.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    panic::AssertUnwindSafe,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use futures::{
    FutureExt as _,
    executor::{LocalPool, LocalSpawner},
    task::LocalSpawnExt as _,
};
use openraft::AsyncRuntime as _;
use rand::{SeedableRng as _, rngs::SmallRng};

use super::runtime::SimRuntime;

thread_local! {
    static WORLD: RefCell<Option<World>> = const { RefCell::new(None) };
}

struct World {
    now: Duration,
    /// By deadline and number.
    timers: BTreeMap<(Duration, u64), Waker>,
    timer_count: u64,
    spawner: LocalSpawner,
    random: SmallRng,
}

fn with_world<T>(action: impl FnOnce(&mut World) -> T) -> T {
    WORLD.with_borrow_mut(|world| action(world.as_mut().expect("a simulation is running on this thread")))
}

struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs `world` to completion. The same seed and world always produce the same events.
///
/// # Panics
/// If `world` waits for something that no task and no timer can bring about.
pub fn run<T>(seed: u64, world: impl Future<Output = T>) -> T {
    let mut tasks = LocalPool::new();
    let (spawner, random) = (tasks.spawner(), SmallRng::seed_from_u64(seed));
    WORLD.set(Some(World { now: Duration::ZERO, timers: BTreeMap::new(), timer_count: 0, spawner, random }));
    let is_woken = Arc::new(WakeFlag(AtomicBool::new(true)));
    let waker = Waker::from(Arc::clone(&is_woken));
    let mut world = pin!(world);
    loop {
        if !is_woken.0.swap(false, Ordering::Relaxed) {
            fire_next_timer();
        } else if let Poll::Ready(result) = world.as_mut().poll(&mut Context::from_waker(&waker)) {
            return result;
        }
        tasks.run_until_stalled();
    }
}

fn fire_next_timer() {
    let waker = with_world(|world| {
        let ((deadline, _), waker) = world.timers.pop_first().expect("the simulation is not deadlocked");
        world.now = deadline;
        waker
    });
    waker.wake();
}

/// Virtual time since the start of the simulation.
#[must_use]
pub fn elapsed() -> Duration {
    with_world(|world| world.now)
}

pub async fn sleep(duration: Duration) {
    SimRuntime::sleep(duration).await;
}

/// A panic ends only the task, as it does with tokio.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    let spawner = with_world(|world| world.spawner.clone());
    // This fails only while the tasks of a finished simulation are dropped.
    drop(spawner.spawn_local(AssertUnwindSafe(task).catch_unwind().map(drop)));
}

/// Waits for `future`, and returns `None` after `timeout`.
pub async fn with_timeout<T>(timeout: Duration, future: impl Future<Output = T> + Send) -> Option<T> {
    SimRuntime::timeout(timeout, future).await.ok()
}

/// Returns a new generator that follows from the simulation's seed.
pub(super) fn fork_random() -> SmallRng {
    with_world(|world| SmallRng::from_rng(&mut world.random))
}

/// Completes when [`elapsed`] reaches its deadline.
pub(crate) struct Timer((Duration, u64));

impl Timer {
    pub(super) fn until(deadline: Duration) -> Self {
        with_world(|world| {
            world.timer_count += 1;
            Self((deadline, world.timer_count))
        })
    }
}

impl Future for Timer {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self(key @ (deadline, _)) = *self;
        with_world(|world| {
            if deadline <= world.now {
                return Poll::Ready(());
            }
            world.timers.insert(key, context.waker().clone());
            Poll::Pending
        })
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        drop(with_world(|world| world.timers.remove(&self.0)));
    }
}
