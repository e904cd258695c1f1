package revolve.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.JsonObject;
import java.net.URLEncoder;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.UUID;
import revolve.client.Messages.LeaseIssued;
import revolve.client.Messages.Login;
import revolve.client.Transport.Request;

/** A client of a Revolve cluster. Threads may share it. A failed call throws {@link RevolveException}. */
public final class RevolveClient {
    static final Map<String, String> KEY_RING_HEADERS = Map.of("revolve-key-rings", "1");

    final Transport transport;

    /** Creates a client from the environment variables. */
    public RevolveClient() {
        this(new ClientOptions());
    }

    /** Validates the options, without contacting the cluster. */
    public RevolveClient(ClientOptions options) {
        transport = new Transport(options);
    }

    /** Returns the current value of a credential. */
    public Login secret(String credential) {
        return read(credential, Map.of());
    }

    /** Returns a key ring, with its public fields in {@code connection} and the others in {@code secrets}. */
    public Login keyRing(String credential) {
        var ring = read(credential, KEY_RING_HEADERS);
        if (!ring.connection().containsKey("ring")) {
            throw new RevolveException("not_a_key_ring", "`" + credential + "` is not a key ring", "call `secret`");
        }
        return ring;
    }

    /** Reports that all of this consumer's data is encrypted with a version, so that the old key can be destroyed. */
    public void reportReencryption(String credential, long version) {
        post(credentialPath(credential) + "/reencrypted", Map.of("version", version));
    }

    /** Takes a temporary login for a task. With a null {@code ttl}, the lease template sets its lifetime. */
    public Lease lease(String target, String role, String task, Duration ttl) {
        var body = new HashMap<>(Map.of("target", target, "role", role, "task", task));
        if (ttl != null) {
            body.put("ttl", ttl.toSeconds() + "s");
        }
        var headers = Map.of("idempotency-key", UUID.randomUUID().toString());
        return new Lease(this, transport.call(new Request("/v1/leases", headers, body), LeaseIssued.class));
    }

    /**
     * Passes each update to the handler until the thread is interrupted, and acknowledges it once the handler has
     * returned. If the handler throws, the failure is reported and the update is delivered again after a delay.
     */
    public void follow(FollowOptions options, Update.Handler handler) throws InterruptedException {
        var follower = new Follower(transport, options, handler);
        try {
            follower.run();
        } catch (InterruptedException interruption) {
            try {
                if (follower.instanceToLeave() != null) {
                    leave(follower.instanceToLeave());
                }
            } catch (RevolveException error) {
                // An instance that fails to leave expires by itself.
                interruption.addSuppressed(error);
            }
            throw interruption;
        }
    }

    /** Reports a clean shutdown, so that rotations stop waiting for an instance. Stop following first. */
    public void leave(String instance) {
        try {
            post("/v1/feed/leave", Map.of("instance", instance));
        } catch (RevolveException error) {
            // An older server does not track instances.
            if (error.status() != 404 && error.status() != 501) {
                throw error;
            }
        }
    }

    @Override
    public String toString() {
        return "RevolveClient" + transport.nodes;
    }

    void post(String path, Object body) {
        transport.call(new Request(path, Map.of(), body), JsonObject.class);
    }

    static String checkName(String name) {
        if (!name.matches("\\w[!-~]*")) {
            throw new RevolveException("invalid_name", "`" + name + "` is not a name", "name one credential");
        }
        return name;
    }

    private static String credentialPath(String name) {
        return "/v1/credentials/" + URLEncoder.encode(checkName(name), UTF_8);
    }

    Login read(String credential, Map<String, String> headers) {
        return transport.call(new Request(credentialPath(credential) + "/secret", headers, null), Login.class);
    }
}
