package revolve.client.spring;

import java.time.Duration;
import java.util.List;
import org.springframework.boot.context.properties.ConfigurationProperties;

/**
 * The starter's settings. The token itself is not one, which keeps it out of configuration files.
 *
 * @param credential Credential that the data source follows. The starter is inactive without it.
 * @param instance Unique name of this process among the consumer's instances.
 * @param addr Addresses of the cluster's nodes.
 * @param tokenFile File with the consumer's token.
 * @param cacert PEM file with the cluster's CA certificate.
 * @param clientCert PEM file with the client certificate.
 * @param clientKey PEM file with the client certificate's PKCS#8 key.
 * @param timeout Timeout of a request to the cluster.
 */
@ConfigurationProperties("revolve")
public record RevolveProperties(
        String credential,
        String instance,
        List<String> addr,
        String tokenFile,
        String cacert,
        String clientCert,
        String clientKey,
        Duration timeout) {}
