# Finds the intermittent faults that one pass misses. It ignores the gate's record, and draws new seeds. A failure prints
# the command that repeats it with its seed.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  gate:
    strategy:
      fail-fast: false
      matrix:
        jobs:
          - gate check examples unit postgres sim fuzz
          - gate cluster
          - gate health
          - gate incidents
          - gate install
          - soak cluster
          - soak fuzz health
    runs-on: ubuntu-24.04
    # The tests need Debian's packages, and root with namespaces and a container engine.
    container:
      image: node:26-bookworm
      options: --privileged --init --shm-size=6g --volume /var/lib/containers
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@93cb6efe18208431cddfb8368fd83d5badbf9bfd # v5.0.1
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@add3a49764cedee8ee24e82dfde87f5bc2914462 # v2.0.7
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/install --gate
      - run: npx -y deno@2.9.11 task ${{ matrix.jobs }} --again --minutes 340
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        if: always()
        with:
          name: gate-${{ strategy.job-index }}
          path: |
            tests/gate.jsonl
            dist/gate

  simulators:
    runs-on: ubuntu-24.04
    timeout-minutes: 75
    steps:
      - uses: actions/checkout@93cb6efe18208431cddfb8368fd83d5badbf9bfd # v5.0.1
        with:
          persist-credentials: false
      - uses: denoland/setup-deno@667a34cdef165d8d2b2e98dde39547c9daac7282 # v2.0.4
        with:
          deno-version: 2.9.11
      - run: deno task sim --minutes 60

  # Nodes change between the last release and this commit, under faults.
  last-release:
    runs-on: ubuntu-24.04
    container:
      image: node:26-bookworm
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
          npx -y deno@2.9.11 run -A tests/cluster/chaos/main.ts --minutes 30 --other /opt/last/usr/bin/pgraft
