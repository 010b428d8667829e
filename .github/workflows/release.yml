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
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: denoland/setup-deno@v2
        with:
          deno-version: 2.9.6
      - run: deno task release ${{ github.event_name != 'push' && '--check' || '' }}
        env:
          DEBEMAIL: ${{ vars.DEBEMAIL }}
      - uses: actions/upload-artifact@v6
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
    steps:
      - uses: actions/download-artifact@v7
        with:
          path: built
      - name: Verify and collect the files
        run: |
          for folder in built/*; do (cd "$folder" && sha256sum --check SHA256SUMS); done
          mkdir release
          cp built/*/*.{tar.gz,deb} built/ubuntu-24.04/*.{tgz,cdx.json} release
          cd release
          sha256sum pgraft* >SHA256SUMS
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
      - uses: actions/download-artifact@v7
        with:
          name: ubuntu-24.04
      - uses: actions/setup-node@v6
        with:
          node-version: 24
      - run: npm publish ./pgraft-*.tgz --provenance --tag ${{ contains(github.ref_name, '-') && 'next' || 'latest' }}
