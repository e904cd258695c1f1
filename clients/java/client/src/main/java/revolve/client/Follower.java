package revolve.client;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.nio.file.StandardOpenOption;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.TimeUnit;
import revolve.client.Messages.RangeInput;

/** Runs {@link RevolveClient#follow}. */
final class Follower {
    /** The saved position, in the Python client's format. {@code unacknowledged} is a first and a last revision. */
    private record Place(Long revision, String subscription, List<Long> unacknowledged, String instance) {}

    private static final int MAX_TLS_FAILURES = 3;

    /** The time between two polls, after which the cluster may have dropped the instance and its receipts. */
    private static final long REPEAT_RECEIPTS_MS = 60_000;

    private final Feed feed;
    private final Retries retries;
    private final Path file;
    private final Update.Handler handler;
    private final String generatedInstance;
    private Place saved;
    private boolean hasFailed;
    private int tlsFailures;
    private long polledAtMs;
    private boolean mayLackReceipts;

    Follower(Transport transport, FollowOptions options, Update.Handler handler) {
        retries = new Retries(transport);
        file = options.place();
        this.handler = handler;
        load();
        // Replicas without names would acknowledge for each other, and earlier receipts count only for their own name.
        var name = saved == null || saved.instance() == null ? UUID.randomUUID().toString() : saved.instance();
        generatedInstance = options.instance() == null ? name : null;
        var named = generatedInstance == null ? options : new FollowOptions(name, file, options.keyRings());
        feed = new Feed(transport, named, Map.of());
    }

    /** Returns the generated name if no later process can resume it and no update has failed, or else null. */
    String instanceToLeave() {
        return file == null && !hasFailed ? generatedInstance : null;
    }

    void run() throws InterruptedException {
        resume();
        save(feed.fetched);
        while (!Thread.interrupted()) {
            try {
                enforceAll(poll());
                if (mayLackReceipts) {
                    feed.markAllEnforced();
                    mayLackReceipts = false;
                }
                feed.acknowledge();
                save(feed.fetched);
                retries.reset();
                tlsFailures = 0;
            } catch (RevolveException error) {
                pauseOrThrow(error);
            }
        }
        throw new InterruptedException();
    }

    private List<? extends Update> poll() throws InterruptedException {
        boolean hasHandledEvents = feed.fetched > 0;
        var updates = feed.poll(mayLackReceipts || hasHandledEvents && wasAbsent() ? 0 : Feed.POLL_SECONDS);
        // An instance that has left, expired or changed its name has no receipts.
        mayLackReceipts |= hasHandledEvents && wasAbsent();
        polledAtMs = System.currentTimeMillis();
        return updates;
    }

    /** Uses the wall clock, which advances while the host is suspended. */
    private boolean wasAbsent() {
        return System.currentTimeMillis() - polledAtMs > REPEAT_RECEIPTS_MS;
    }

    /** Acknowledges about once a second meanwhile, because a majority of the nodes writes each acknowledgement. */
    private void enforceAll(List<? extends Update> updates) throws InterruptedException {
        long acknowledgedAt = System.nanoTime();
        for (var update : updates) {
            enforce(update);
            feed.markEnforced(update);
            save(update.revision());
            if (System.nanoTime() - acknowledgedAt > TimeUnit.SECONDS.toNanos(1)) {
                sendReceipts(update, null);
                acknowledgedAt = System.nanoTime();
            }
        }
    }

    private void enforce(Update update) throws InterruptedException {
        var backoff = new Backoff(1_000, 60_000);
        while (true) {
            try {
                handler.handle(update);
                hasFailed = false;
                return;
            } catch (InterruptedException error) {
                throw error;
            } catch (Exception error) {
                // A shutdown is not a failure that should halt a rollout.
                if (Thread.interrupted()) {
                    throw new InterruptedException();
                }
                Transport.LOG.log(Level.ERROR, "failed to handle revision " + update.revision(), error);
                hasFailed = true;
                sendReceipts(update, error);
                Thread.sleep(backoff.nextMs(error));
            }
        }
    }

    private void sendReceipts(Update update, Exception failure) throws InterruptedException {
        try {
            feed.acknowledge();
            if (failure != null) {
                feed.reportFailure(update, failure);
            }
        } catch (RevolveException error) {
            pauseOrThrow(error);
        }
    }

    private void pauseOrThrow(RevolveException error) throws InterruptedException {
        boolean isTransient = switch (error.code()) {
            // A certificate and its key may be replaced one after the other.
            case "tls" -> ++tlsFailures <= MAX_TLS_FAILURES;
            case "gap", "interrupted", "invalid_name", "invalid_place", "plaintext" -> false;
            default -> error.isTransient();
        };
        if (!isTransient) {
            throw error;
        }
        retries.pauseAfter(error);
    }

    private void load() {
        if (file == null || Files.notExists(file)) {
            return;
        }
        try {
            saved = Json.parseOrNull(Files.readString(file), Place.class);
        } catch (IOException error) {
            throw inaccessible(error);
        }
        var range = saved == null ? null : saved.unacknowledged();
        if (saved == null || saved.revision() == null || range != null && (range.size() != 2 || range.contains(null))) {
            throw new RevolveException("invalid_place", "`" + file + "` holds no position", "remove it to start over");
        }
    }

    private void resume() {
        if (saved == null) {
            return;
        }
        var range = saved.unacknowledged();
        feed.fetched = saved.revision();
        feed.subscription = saved.subscription();
        if (range != null) {
            feed.unacknowledged.add(new RangeInput(range.get(0), range.get(1)));
        }
    }

    private void save(long revision) throws InterruptedException {
        var ranges = feed.unacknowledged;
        var range = ranges.isEmpty()
                ? null
                : List.of(ranges.get(0).first(), ranges.get(ranges.size() - 1).last());
        var place = new Place(revision, feed.subscription, range, generatedInstance);
        if (file == null || place.equals(saved)) {
            return;
        }
        var temporary = file.resolveSibling(file.getFileName() + ".new");
        try {
            Files.deleteIfExists(temporary);
            Files.writeString(temporary, Json.GSON.toJson(place), StandardOpenOption.CREATE, StandardOpenOption.SYNC);
            Files.move(temporary, file, StandardCopyOption.ATOMIC_MOVE);
            saved = place;
        } catch (IOException error) {
            if (Thread.interrupted()) {
                throw new InterruptedException();
            }
            throw inaccessible(error);
        }
    }

    private static RevolveException inaccessible(IOException error) {
        return new RevolveException("invalid_place", "failed to access the position: " + error, "check its directory");
    }
}
