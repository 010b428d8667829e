# See docs/releasing.md. A tag publishes; a manual run only rehearses.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15-intel, macos-15]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@93cb6efe18208431cddfb8368fd83d5badbf9bfd # v5.0.1
        with:
          persist-credentials: false
      - uses: denoland/setup-deno@667a34cdef165d8d2b2e98dde39547c9daac7282 # v2.0.4
        with:
          deno-version: 2.9.6
      # On Linux, this fails unless the compiled binary passes pgraft demo --check.
      - run: deno task release ${{ github.event_name != 'push' && '--check' || '' }}
        env:
          DEBEMAIL: ${{ vars.DEBEMAIL }}
      - name: Try the image's compiled form
        if: runner.os == 'Linux'
        run: |
          docker build --build-arg PROGRAM=binary -t pgraft:binary .
          docker run --rm pgraft:binary pgraft demo --check
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: ${{ matrix.runner }}
          path: dist/release
          if-no-files-found: error

  github:
    if: github.event_name == 'push'
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
      id-token: write
      attestations: write
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          path: built
      - name: Verify and collect the files
        run: |
          for folder in built/*; do (cd "$folder" && sha256sum --check SHA256SUMS); done
          mkdir release
          cp built/*/*.{tar.gz,deb} built/ubuntu-24.04/*.{tgz,cdx.json} release
          cd release
          sha256sum pgraft* >SHA256SUMS
      - uses: actions/attest-build-provenance@a2bbfa25375fe432b6a289bc6b6cd05ecd0c4c32 # v4.1.0
        with:
          subject-path: release/*
      - run: >-
          gh release create "$GITHUB_REF_NAME" release/* --verify-tag
          --notes-file built/ubuntu-24.04/NOTES.md
          --prerelease=${{ contains(github.ref_name, '-') }}
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}

  npm:
    needs: github
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: ubuntu-24.04
      - uses: actions/setup-node@48b55a011bda9f5d6aeb4c2d9c7362e8dae4041e # v6.4.0
        with:
          node-version: 24
      - run: npm publish ./pgraft-*.tgz --provenance --tag ${{ contains(github.ref_name, '-') && 'next' || 'latest' }}
