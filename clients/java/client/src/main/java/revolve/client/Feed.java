package revolve.client;

import com.google.gson.JsonObject;
import java.time.Instant;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import revolve.client.Messages.Event;
import revolve.client.Messages.FeedPage;
import revolve.client.Messages.RangeInput;
import revolve.client.Messages.Snapshot;
import revolve.client.Messages.Start;
import revolve.client.Transport.Request;

/** Fetches a consumer's updates in order, and sends their receipts. For use by one thread. */
final class Feed {
    static final int POLL_SECONDS = 5;
    private static final int PAGE_SIZE = 500;
    private static final int MAX_STALE_PAGES = 3;
    private static final int MAX_DETAIL_CHARS = 300;

    /** The revisions that are enforced, but not yet acknowledged. */
    final List<RangeInput> unacknowledged = new ArrayList<>();

    long fetched;
    String subscription;

    private final Transport transport;
    private final String instance;
    private final Map<String, String> headers;
    private final Backoff earlyResponses = new Backoff();
    private Instant latest = Instant.MIN;
    private int stalePages;
    private int gaps;

    Feed(Transport transport, FollowOptions options, Map<String, String> extraHeaders) {
        this.transport = transport;
        instance = options.instance();
        headers = new HashMap<>(extraHeaders);
        headers.put("revolve-renew-token", "1");
        if (instance != null) {
            headers.put("revolve-instance", instance);
        }
        if (options.keyRings()) {
            headers.putAll(RevolveClient.KEY_RING_HEADERS);
        }
    }

    /** Registers the instance, so that rotations wait for it from now on, and returns the current revision. */
    long register() {
        long revision = transport.call(snapshotRequest(), Start.class).revision();
        transport.call(pageRequest(revision, 0), FeedPage.class);
        return revision;
    }

    /** Returns the next updates, or none. */
    List<? extends Update> poll(int maxWaitSeconds) throws InterruptedException {
        transport.certificate.renewIfDue(transport);
        int waitSeconds = unacknowledged.isEmpty() ? maxWaitSeconds : 0;
        long start = System.nanoTime();
        FeedPage page;
        try {
            page = transport.tryEachNode(pageRequest(fetched, waitSeconds), FeedPage.class);
        } catch (RevolveException error) {
            if (error.code().equals("history_gone")) {
                return fetchSnapshot();
            }
            throw error;
        }
        // Events do not describe the credentials that a changed subscription adds.
        if (subscription != null && page.subscription() != null && !subscription.equals(page.subscription())) {
            return fetchSnapshot();
        }
        var events = takeEvents(page);
        if (events.isEmpty() && System.nanoTime() - start < TimeUnit.SECONDS.toNanos(waitSeconds) / 2) {
            Thread.sleep(earlyResponses.nextMs());
        } else {
            earlyResponses.reset();
        }
        return events;
    }

    /** Gives up the position and the unsent receipts, and continues from a snapshot, which may be behind them. */
    List<Snapshot> restart() throws InterruptedException {
        var start = transport.tryEachNode(snapshotRequest(), Start.class);
        unacknowledged.clear();
        return continueFrom(start);
    }

    void markEnforced(Update update) {
        long first = update.revision();
        int last = unacknowledged.size() - 1;
        if (!(update instanceof Event event)) {
            unacknowledged.removeIf(range -> range.last() <= update.revision());
            first = 1;
        } else if (last >= 0 && unacknowledged.get(last).last() == event.previousRevision()) {
            first = unacknowledged.remove(last).first();
        }
        if (update.revision() > 0) {
            unacknowledged.add(new RangeInput(first, update.revision()));
        }
    }

    /**
     * Makes the next acknowledgement cover everything that was fetched. The cluster accepts receipts only for revisions
     * that it has sent, and a snapshot counts as sending all of them.
     */
    void markAllEnforced() throws InterruptedException {
        transport.tryEachNode(snapshotRequest(), Start.class);
        unacknowledged.clear();
        unacknowledged.add(new RangeInput(1, fetched));
    }

    void acknowledge() throws InterruptedException {
        acknowledge("");
    }

    /** Acknowledges the handled updates, and says what that rests on. */
    void acknowledge(String basis) throws InterruptedException {
        while (!unacknowledged.isEmpty()) {
            var ranges = unacknowledged.subList(0, Math.min(unacknowledged.size(), PAGE_SIZE));
            sendReceipt(Map.of("stage", "enforced", "ranges", List.copyOf(ranges), "detail", basis));
            ranges.clear();
        }
    }

    void reportFailure(Update update, Exception error) throws InterruptedException {
        if (update.revision() > 0) {
            var text = error.toString().replaceAll("\\p{Cc}", " ");
            var detail = text.substring(0, Math.min(text.length(), MAX_DETAIL_CHARS));
            var ranges = List.of(new RangeInput(update instanceof Event ? update.revision() : 1, update.revision()));
            sendReceipt(Map.of("stage", "failed", "ranges", ranges, "detail", detail));
        }
    }

    private List<Event> takeEvents(FeedPage page) {
        var events = new ArrayList<Event>();
        subscription = page.subscription();
        for (var event : page.events()) {
            if (event.previousRevision() > fetched) {
                transport.preferNextNode();
                if (++gaps > transport.nodes.size()) {
                    var message = "no node has event " + event.previousRevision();
                    throw new RevolveException("gap", message, "run `revolve doctor`, and check any proxy in between");
                }
                return events;
            }
            if (event.revision() > fetched) {
                events.add(event);
                fetched = event.revision();
                gaps = 0;
            }
        }
        // The time of a node that is cut off from the others stands still.
        if (page.upTo() >= fetched && page.at() != null && page.at().isAfter(latest)) {
            latest = page.at();
            stalePages = 0;
        } else if (++stalePages % MAX_STALE_PAGES == 0) {
            transport.preferNextNode();
        }
        fetched = Math.max(fetched, page.upTo());
        return events;
    }

    private List<Snapshot> fetchSnapshot() throws InterruptedException {
        var start = transport.tryEachNode(snapshotRequest(), Start.class);
        if (start.revision() < fetched) {
            transport.preferNextNode();
            throw new RevolveException("unreachable", "the node is behind revision " + fetched, "run `revolve doctor`");
        }
        return continueFrom(start);
    }

    private List<Snapshot> continueFrom(Start start) {
        gaps = 0;
        fetched = start.revision();
        subscription = start.subscription();
        return List.of(new Snapshot(fetched, start.versions()));
    }

    private void sendReceipt(Map<String, Object> receipt) throws InterruptedException {
        var body = new HashMap<>(receipt);
        body.put("instance", instance);
        try {
            transport.tryEachNode(new Request("/v1/feed/acknowledgements", headers, body), JsonObject.class);
        } catch (RevolveException error) {
            // The subscription has changed since the event was sent, so a snapshot follows.
            if (!error.code().equals("not_subscribed")) {
                throw error;
            }
        }
    }

    private Request pageRequest(long after, int waitSeconds) {
        var path = "/v1/feed?after=" + after + "&wait=" + waitSeconds + "s&limit=" + PAGE_SIZE;
        return new Request(path, headers, null, waitSeconds);
    }

    private Request snapshotRequest() {
        return new Request("/v1/feed/snapshot", headers, null);
    }
}
