name: Install Python, Go, Java and Node.js
description: Installs the versions that the clients require, which are newer than those of Debian 12. It restores no cache.

runs:
  using: composite
  steps:
    - uses: actions/setup-python@v6
      with:
        python-version: "3.15"
    - uses: actions/setup-go@v6
      with:
        go-version-file: clients/go/go.mod
        cache: false
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: 25
    - uses: actions/setup-node@v6
      with:
        node-version: 26
        package-manager-cache: false
