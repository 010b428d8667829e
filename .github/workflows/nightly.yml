# The long tests, and fresh seeds. A failure prints the command that repeats it.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    strategy:
      fail-fast: false
      matrix:
        task:
          - sim --fresh
          - sim --planted
          - sim --search
          - test:long chaos --minutes 30
          - test:long fuzz --minutes 20
          - test:long operators --minutes 20
          - test:long adopt
          - test:long backup
          - test:long cluster
          - test:long docs
          - test:long floods
          - test:long hardships
          - test:long install
          - test:long matrix
          - test:long nodes
          - test:long pg
          - test:long postgres
          - test:long router
          - test:long server
          - test:long setup
          - test:long stand
          - test:long tools
          - test:long upgrade
        include:
          - task: test:long upgrade/rehearsal
            old: previous
    runs-on: ubuntu-24.04
    # The tests need Debian's packages, and root with namespaces and a container engine.
    container:
      image: node:24-bookworm
      options: --privileged --init --shm-size=6g --volume /var/lib/containers
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@93cb6efe18208431cddfb8368fd83d5badbf9bfd # v5.0.1
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@add3a49764cedee8ee24e82dfde87f5bc2914462 # v2.0.7
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/install --long /opt/tools
      - run: PATH=$PATH:/opt/tools/bin npx -y deno@2.9.6 task ${{ matrix.task }}
        env:
          TEST_OLDEST_BIN_DIR: /opt/tools/oldest/bin
          TEST_OLD_BIN_DIR: /opt/tools/${{ matrix.old || 'old' }}/bin
          TEST_NEW_BIN_DIR: /opt/tools/new/bin
          TEST_EARLIER_MINOR_BIN_DIR: /opt/tools/earlier/bin

  # Nodes change between the last release and this commit, under faults.
  last-release:
    runs-on: ubuntu-24.04
    container:
      image: node:24-bookworm
      options: --privileged --init --shm-size=6g --volume /var/lib/containers
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@93cb6efe18208431cddfb8368fd83d5badbf9bfd # v5.0.1
        with:
          persist-credentials: false
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/last-release /opt/last
      - run: |
          [ -d /opt/last ] || exit 0
          .ci/install
          npx -y deno@2.9.6 task test:long chaos --minutes 30 --other /opt/last/usr/bin/pgraft
