#!/usr/bin/env bash
# Usage: build.sh OUTDIR
# Builds the guide's application and the driver from the packaged client. See clients/scenarios/README.md.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/../maven.sh"
cd "${1:?usage: build.sh OUTDIR}"

# Prints the guide's code block that follows the comment `example: NAME`.
example() {
  sed -n "/^<!-- example: $1 -->\$/,/^\`\`\`\$/p" "$java_client/../../docs/guides/java.md" | sed '1,2d;$d'
}

"$java_client/package.sh" .
jar --extract --file revolve-java-*.zip
mkdir -p src/main/{java/orders,resources}
example application >src/main/java/orders/OrdersApplication.java
example properties >src/main/resources/application.properties
example pom >pom.xml
# Maven would reuse an earlier build with the same version.
rm -rf "$local_repository/invalid/revolve"
maven package

# The driver runs without Spring and HikariCP.
jar --extract --file target/orders-1.0.jar BOOT-INF/lib
classpath=$(printf '%s:' "$PWD"/BOOT-INF/lib/{revolve-client,gson}-*.jar)$PWD/classes
javac -Xlint:all,-classfile,-path -Werror -cp "$classpath" -d classes "$java_client/scenarios/Driver.java"

# The guide's shorter examples must compile.
cat >Snippets.java <<END
import com.zaxxer.hikari.*; import java.nio.file.*; import java.time.*; import java.util.*; import revolve.client.*;
class Snippets { void run(Map<String, String> headers, byte[] body) throws Exception {
$(for name in pool read follow lease webhook; do example "$name"; done)
} }
END
javac -proc:none -cp 'BOOT-INF/lib/*' -d classes Snippets.java

java='exec java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC'
cat >driver <<END
#!/bin/sh
$java -cp "$classpath" Driver
END
cat >service-spring <<END
#!/bin/sh
$java -jar "$PWD/target/orders-1.0.jar" --server.address=127.0.0.1 --server.port="\$PORT" \\
  --logging.level.revolve=trace --logging.level.com.zaxxer=trace
END
chmod +x driver service-spring
