package revolve.client.spring;

import com.zaxxer.hikari.HikariConfig;
import java.nio.file.Path;
import java.util.Optional;
import javax.sql.DataSource;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.context.annotation.Bean;
import org.springframework.core.env.Environment;
import org.springframework.util.StringUtils;
import revolve.client.ClientOptions;
import revolve.client.RevolveClient;
import revolve.client.RevolveDataSource;

/** Replaces Spring Boot's data source with one that follows {@code revolve.credential}. */
// Spring Boot 4 and Spring Boot 3 have that configuration in different packages.
@AutoConfiguration(
        beforeName = {
            "org.springframework.boot.jdbc.autoconfigure.DataSourceAutoConfiguration",
            "org.springframework.boot.autoconfigure.jdbc.DataSourceAutoConfiguration"
        })
@ConditionalOnProperty("revolve.credential")
@EnableConfigurationProperties(RevolveProperties.class)
public class RevolveAutoConfiguration {
    @Bean
    @ConditionalOnMissingBean
    RevolveClient revolveClient(RevolveProperties properties) {
        var options = new ClientOptions();
        Optional.ofNullable(properties.addr()).ifPresent(nodes -> options.addr(String.join(",", nodes)));
        path(properties.tokenFile()).ifPresent(options::tokenFile);
        path(properties.cacert()).ifPresent(options::cacert);
        path(properties.clientCert()).ifPresent(options::clientCert);
        path(properties.clientKey()).ifPresent(options::clientKey);
        Optional.ofNullable(properties.timeout()).ifPresent(options::timeout);
        return new RevolveClient(options);
    }

    @Bean
    @ConditionalOnMissingBean(DataSource.class)
    RevolveDataSource dataSource(RevolveClient client, RevolveProperties properties, Environment environment) {
        var config = new HikariConfig();
        var binder = Binder.get(environment);
        binder.bind("spring.datasource.url", String.class).ifBound(config::setJdbcUrl);
        binder.bind("spring.datasource.name", String.class).ifBound(config::setPoolName);
        binder.bind("spring.datasource.driver-class-name", String.class).ifBound(config::setDriverClassName);
        binder.bind("spring.datasource.hikari", Bindable.ofInstance(config));
        return new RevolveDataSource(client, properties.credential(), properties.instance(), config);
    }

    private static Optional<Path> path(String text) {
        return Optional.ofNullable(text).filter(StringUtils::hasText).map(Path::of);
    }
}
