package revolve.client.spring;

import org.springframework.boot.diagnostics.AbstractFailureAnalyzer;
import org.springframework.boot.diagnostics.FailureAnalysis;
import revolve.client.RevolveException;

/** Reports why the application failed to start, in place of the stack traces of every dependent bean. */
final class RevolveFailureAnalyzer extends AbstractFailureAnalyzer<RevolveException> {
    private static final String CHECK_CONSUMER =
            "Check revolve.credential, and that the token belongs to a consumer that subscribes to it.";

    @Override
    protected FailureAnalysis analyze(Throwable failure, RevolveException cause) {
        boolean isRefused = cause.code().matches("permission_denied|invalid_request");
        return new FailureAnalysis("Revolve: " + cause.getMessage(), isRefused ? CHECK_CONSUMER : null, cause);
    }
}
