# Sourced by the other scripts. Their own local repository keeps unreleased builds out of ~/.m2.
java_client=$(realpath "$(dirname "${BASH_SOURCE[0]}")")
local_repository=${CARGO_TARGET_DIR:-$java_client/../../target}/test-env/maven-java-client

maven() {
  MAVEN_OPTS="-XX:TieredStopAtLevel=1 -XX:+UseSerialGC ${MAVEN_OPTS:-}" \
    mvn --batch-mode --quiet --strict-checksums "-Dmaven.repo.local=$local_repository" "$@"
}
