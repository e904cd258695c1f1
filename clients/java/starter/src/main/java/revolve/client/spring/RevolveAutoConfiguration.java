package revolve.client.spring;

import com.zaxxer.hikari.HikariConfig;
import java.nio.file.Path;
import javax.sql.DataSource;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.boot.autoconfigure.jdbc.DataSourceAutoConfiguration;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.context.properties.PropertyMapper;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.context.annotation.Bean;
import org.springframework.core.env.Environment;
import revolve.client.ClientOptions;
import revolve.client.RevolveClient;
import revolve.client.RevolveDataSource;

/** Replaces Spring Boot's data source with one that follows {@code revolve.credential}. */
@AutoConfiguration(before = DataSourceAutoConfiguration.class)
@ConditionalOnProperty("revolve.credential")
@EnableConfigurationProperties(RevolveProperties.class)
public class RevolveAutoConfiguration {
    @Bean
    @ConditionalOnMissingBean
    RevolveClient revolveClient(RevolveProperties properties) {
        var options = new ClientOptions();
        var map = PropertyMapper.get().alwaysApplyingWhenNonNull();
        map.from(properties.addr()).as(nodes -> String.join(",", nodes)).to(options::addr);
        map.from(properties.tokenFile()).whenHasText().as(Path::of).to(options::tokenFile);
        map.from(properties.cacert()).whenHasText().as(Path::of).to(options::cacert);
        map.from(properties.clientCert()).whenHasText().as(Path::of).to(options::clientCert);
        map.from(properties.clientKey()).whenHasText().as(Path::of).to(options::clientKey);
        map.from(properties.timeout()).to(options::timeout);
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
}
