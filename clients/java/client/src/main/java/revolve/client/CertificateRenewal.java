package revolve.client;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.security.GeneralSecurityException;
import java.time.Duration;
import java.time.Instant;
import java.util.Map;
import java.util.concurrent.atomic.AtomicReference;
import revolve.client.Transport.Request;

/** Renews the client certificate while the client follows the feed. */
final class CertificateRenewal {
    private record Response(String certificate, long checkAfterSeconds) {}

    private static final Duration RETRY_INTERVAL = Duration.ofSeconds(30);
    /** The cluster refuses to renew a certificate of another CA, and older nodes do not know this form of the call. */
    private static final Duration REFUSED_INTERVAL = Duration.ofHours(1);

    private final HttpClients clients;
    private final AtomicReference<Instant> nextCheck = new AtomicReference<>(Instant.MIN);

    CertificateRenewal(HttpClients clients) {
        this.clients = clients;
    }

    /** Lets the cluster decide whether the certificate needs a renewal. */
    void renewIfDue(Transport transport) throws InterruptedException {
        var due = nextCheck.get();
        if (!clients.hasClientCertificate()
                || Instant.now().isBefore(due)
                || !nextCheck.compareAndSet(due, Instant.now().plus(RETRY_INTERVAL))) {
            return;
        }
        try {
            var request = new Request("/v1/certificates/renew", Map.of(), Map.of());
            var response = transport.tryEachNode(request, Response.class);
            nextCheck.set(Instant.now().plusSeconds(response.checkAfterSeconds()));
            if (response.certificate() != null && !response.certificate().isEmpty()) {
                clients.storeClientCertificate(response.certificate());
            }
        } catch (RevolveException error) {
            Transport.LOG.log(Level.DEBUG, "failed to renew the client certificate: " + error.getMessage());
            if (error.status() != 0 && !error.isRetryable()) {
                nextCheck.set(Instant.now().plus(REFUSED_INTERVAL));
            }
        } catch (IOException | GeneralSecurityException error) {
            Transport.LOG.log(
                    Level.WARNING,
                    "failed to save the renewed client certificate; a restart will use the old one: " + error);
        }
    }
}
