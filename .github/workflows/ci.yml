name: ci

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-24.04
    # The tests need Debian's packages, and root with namespaces and a container engine.
    container:
      image: node:26-bookworm
      options: --privileged --init --shm-size=6g --volume /var/lib/containers
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@93cb6efe18208431cddfb8368fd83d5badbf9bfd # v5.0.1
        with:
          persist-credentials: false
      - run: .ci/run
