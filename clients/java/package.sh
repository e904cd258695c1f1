#!/usr/bin/env bash
# Usage: package.sh OUTDIR
# Writes revolve-java-VERSION.zip, a Maven repository with the client, the starter and their sources.
set -euo pipefail
mkdir -p "${1:?usage: package.sh OUTDIR}"
out=$(realpath "$1")
. "$(dirname "${BASH_SOURCE[0]}")/maven.sh"
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
cd "$scratch"

tar -C "$java_client" -c pom.xml {client,starter}/{pom.xml,src/main} | tar -x
for module in client starter; do
  install -D -m 644 "$java_client/LICENSE" "$module/src/main/resources/META-INF/LICENSE"
done
maven package source:jar-no-fork deploy:deploy "-DaltDeploymentRepository=archive::file://$scratch/revolve-java"
# These files only list the versions, and would put the time of the build into the archive.
find revolve-java -name 'maven-metadata.*' -delete
version=$(ls revolve-java/invalid/revolve/revolve-client)
jar --create --no-manifest --date 2020-01-01T00:00:00Z --file "$out/revolve-java-$version.zip" revolve-java
