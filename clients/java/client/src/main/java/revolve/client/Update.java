package revolve.client;

import revolve.client.Messages.Event;
import revolve.client.Messages.Snapshot;

/** What the feed delivers: an event, or a snapshot that replaces events which are no longer kept. */
public sealed interface Update permits Event, Snapshot {
    /** Returns the position in the feed. */
    long revision();

    /** Enforces updates. It must tolerate receiving one twice. */
    @FunctionalInterface
    interface Handler {
        /** Returns once the update is enforced. The text of an exception is logged and sent to the cluster. */
        void handle(Update update) throws Exception;
    }
}
