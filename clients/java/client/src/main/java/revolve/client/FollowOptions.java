package revolve.client;

import java.nio.file.Path;

/**
 * How to follow the feed.
 *
 * @param instance the unique name of this process among the consumer's instances, or null for
 *     REVOLVE_INSTANCE. Without either, a name is generated, and kept with the position.
 * @param place the file that keeps the position, or null to start at the oldest event
 * @param keyRings confirms that the handler reloads its key rings for every update
 */
public record FollowOptions(String instance, Path place, boolean keyRings) {
    public FollowOptions {
        var variable = System.getenv("REVOLVE_INSTANCE");
        if (instance == null && variable != null && !variable.isEmpty()) {
            instance = variable;
        }
        if (instance != null && !instance.matches("[!-~]{1,253}")) {
            throw RevolveException.invalidOptions(
                    "the instance name is invalid", "use 1 to 253 ASCII characters without spaces");
        }
    }

    /** Creates the options for a consumer without key rings. */
    public FollowOptions(String instance, Path place) {
        this(instance, place, false);
    }
}
