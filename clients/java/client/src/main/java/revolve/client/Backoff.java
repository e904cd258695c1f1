package revolve.client;

import java.util.concurrent.ThreadLocalRandom;

/** Growing delays with jitter, so that many clients do not return at once. */
final class Backoff {
    private final long minMs;
    private final long maxMs;
    private long limitMs;

    Backoff() {
        this(100, 5_000);
    }

    Backoff(long minMs, long maxMs) {
        this.minMs = minMs;
        this.maxMs = maxMs;
    }

    long nextMs() {
        limitMs = Math.min(Math.max(2 * limitMs, minMs), maxMs);
        return ThreadLocalRandom.current().nextLong(limitMs / 2, limitMs);
    }

    /** Returns at least the delay that the server asked for. */
    long nextMs(Exception cause) {
        return Math.max(
                nextMs(),
                cause instanceof RevolveException error ? error.retryAfter().toMillis() : 0);
    }

    void reset() {
        limitMs = 0;
    }
}
