package revolve.client;

import java.time.Instant;
import java.util.Map;
import revolve.client.Messages.LeaseIssued;
import revolve.client.Messages.LeaseRenewed;
import revolve.client.Transport.Request;

/** A temporary login, which ends when it is closed or expires. */
public final class Lease implements AutoCloseable {
    private final RevolveClient client;
    private final LeaseIssued login;

    Lease(RevolveClient client, LeaseIssued login) {
        this.client = client;
        this.login = login;
    }

    /** Returns the login as it was issued. */
    public LeaseIssued login() {
        return login;
    }

    /** Extends the lease, and returns its new expiry. */
    public Instant renew() {
        var request = new Request("/v1/leases/" + login.id() + "/renew", Map.of(), Map.of());
        return client.transport.call(request, LeaseRenewed.class).expires();
    }

    @Override
    public void close() {
        client.post("/v1/leases/end", Map.of("id", login.id(), "reason", "the task has ended"));
    }

    @Override
    public String toString() {
        return login.toString();
    }
}
