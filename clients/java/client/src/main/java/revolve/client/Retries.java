package revolve.client;

import java.lang.System.Logger.Level;
import java.util.concurrent.TimeUnit;

/** Paces the attempts to follow the feed, and logs a warning when failures begin and each minute while they last. */
final class Retries {
    private final Transport transport;
    private final Backoff backoff = new Backoff();
    private long nextWarning = System.nanoTime();

    Retries(Transport transport) {
        this.transport = transport;
    }

    void pauseAfter(Exception error) throws InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
        var level = Level.DEBUG;
        if (System.nanoTime() - nextWarning >= 0) {
            nextWarning = System.nanoTime() + TimeUnit.MINUTES.toNanos(1);
            level = Level.WARNING;
        }
        Transport.LOG.log(level, "failed to follow the feed, and will retry: {0}", error.toString());
        transport.preferNextNode();
        Thread.sleep(backoff.nextMs(error));
    }

    void reset() {
        backoff.reset();
    }
}
