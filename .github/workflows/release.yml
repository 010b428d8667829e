# See docs/releasing.md. A tag publishes; a manual run only rehearses.
# To update an action, look its tag up with git ls-remote, and change the hash and the comment together.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

env:
  REGISTRY: ${{ vars.CONTAINER_REGISTRY }}
  PG_MAJOR: 17

jobs:
  # The versions of the @std packages are chosen once, so that all jobs test and build the same code.
  prepare:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    outputs:
      image: ${{ steps.names.outputs.image }}
    steps:
      - uses: actions/checkout@93cb6efe18208431cddfb8368fd83d5badbf9bfd # v5.0.1
        with:
          persist-credentials: false
      - uses: denoland/setup-deno@667a34cdef165d8d2b2e98dde39547c9daac7282 # v2.0.4
        with:
          deno-version: 2.9.11
      - name: Name the image, and pack the chart
        id: names
        run: |
          : "${REGISTRY:?Set the repository variable CONTAINER_REGISTRY; see docs/releasing.md}"
          version=$(jq -r .version deno.json)
          image=$REGISTRY/${GITHUB_REPOSITORY,,}:$version-pg$PG_MAJOR
          echo "image=$image" >>"$GITHUB_OUTPUT"
          .ci/chart "$version" "$image" dist/chart
      - run: deno task jsr
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: jsr
          path: |
            deno.json
            deno.lock
          if-no-files-found: error
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: chart
          path: dist/chart
          if-no-files-found: error
      # For the jobs that have no checkout. An upload would omit a hidden folder.
      - run: cp .ci/check-artifact dist
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: check
          path: dist/check-artifact
          if-no-files-found: error

  # Any published advisory for a locked dependency stops the release.
  audit:
    needs: prepare
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@93cb6efe18208431cddfb8368fd83d5badbf9bfd # v5.0.1
        with:
          persist-credentials: false
      - uses: denoland/setup-deno@667a34cdef165d8d2b2e98dde39547c9daac7282 # v2.0.4
        with:
          deno-version: 2.9.11
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: jsr
      - run: deno audit

  test:
    needs: prepare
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
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: jsr
      - name: Require the packages of JSR
        run: grep -q '"@std/assert@' deno.lock
      - run: .ci/run

  files:
    needs: prepare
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
          # The release criteria compare the gate's record with the history.
          fetch-depth: 0
      - uses: denoland/setup-deno@667a34cdef165d8d2b2e98dde39547c9daac7282 # v2.0.4
        with:
          deno-version: 2.9.11
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: jsr
      - if: runner.os == 'Linux'
        run: sudo apt-get update && sudo apt-get install -y rpm
      # This fails if the program has the stand-ins, and on Linux unless the compiled binary passes .ci/check-artifact.
      - run: deno task release ${{ github.event_name != 'push' && '--check' || '' }}
        env:
          DEBEMAIL: ${{ vars.DEBEMAIL }}
      - name: Require what a rehearsal may lack
        run: |
          grep -q '"name": "@std/cli"' dist/release/*.cdx.json
          [[ $RUNNER_OS != Linux ]] || ls dist/release/*.tar.gz
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: files-${{ matrix.runner }}
          path: dist/release
          if-no-files-found: error

  image:
    needs: prepare
    strategy:
      fail-fast: false
      matrix:
        include:
          - { runner: ubuntu-24.04, arch: amd64 }
          - { runner: ubuntu-24.04-arm, arch: arm64 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@93cb6efe18208431cddfb8368fd83d5badbf9bfd # v5.0.1
        with:
          persist-credentials: false
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: jsr
      - name: Build and try both forms, and keep the bundle
        run: |
          for form in bundle binary; do
            docker build --build-arg PG_MAJOR --build-arg "PROGRAM=$form" -t "pgraft:$form" .
            # Only a build with the packages of JSR names them.
            docker run --rm --entrypoint grep "pgraft:$form" '^@std/cli ' /usr/lib/pgraft/NOTICE
            docker run --rm --volume "$PWD/.ci:/ci:ro" "pgraft:$form" /ci/check-artifact pgraft
          done
          docker tag pgraft:bundle "$IMAGE-$ARCH"
          docker save --output "image-$ARCH.tar" "$IMAGE-$ARCH"
        env:
          IMAGE: ${{ needs.prepare.outputs.image }}
          ARCH: ${{ matrix.arch }}
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: image-${{ matrix.arch }}
          path: image-*.tar
          if-no-files-found: error

  # Installs the files that will be published, on machines that have neither the source nor Deno.
  install:
    needs: files
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15-intel, macos-15]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: check
      # Every platform builds an npm package, but only this one is published.
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: files-ubuntu-24.04
          path: npm
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        if: runner.os == 'Linux'
        with:
          name: files-${{ matrix.runner }}
      - uses: actions/setup-node@48b55a011bda9f5d6aeb4c2d9c7362e8dae4041e # v6.4.0
        with:
          node-version: 26
      - name: Run the npm package
        run: |
          npm install --global --prefix "$PWD/prefix" ./npm/pgraft-*.tgz
          prefix/bin/pgraft ctl --help
          [[ $RUNNER_OS != Linux ]] || bash check-artifact prefix/bin/pgraft
      - name: Run the binary
        if: runner.os == 'Linux'
        run: |
          tar -xzf pgraft-*.tar.gz
          bash check-artifact ./pgraft
      - name: Run the Debian package
        if: runner.os == 'Linux'
        run: |
          sudo apt-get update
          sudo DEBIAN_FRONTEND=noninteractive apt-get install -y ./pgraft_*.deb postgresql-16
          bash check-artifact /usr/bin/pgraft

  rpm:
    needs: files
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    container:
      image: rockylinux:9
      options: --init
    timeout-minutes: 20
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: files-${{ matrix.runner }}
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: check
      - name: Run the RPM with PGDG's PostgreSQL
        run: |
          : "${PGDG:?Set the repository variable PGDG_YUM_URL; see docs/releasing.md}"
          dnf install -y "$PGDG/reporpms/EL-9-$(uname -m)/pgdg-redhat-repo-latest.noarch.rpm"
          dnf -y module disable postgresql
          dnf install -y ./pgraft-*.rpm "postgresql$PG_MAJOR-server" "postgresql$PG_MAJOR-contrib"
          bash check-artifact /usr/bin/pgraft
        env:
          PGDG: ${{ vars.PGDG_YUM_URL }}

  # The runner provides kind, kubectl and Helm.
  chart:
    needs: [prepare, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: image-amd64
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: chart
      - name: Start Kubernetes, and load the image under the name that the chart uses
        run: |
          docker load --input image-amd64.tar
          docker tag "$IMAGE-amd64" "$IMAGE"
          kind create cluster --wait 5m
          kind load docker-image "$IMAGE"
        env:
          IMAGE: ${{ needs.prepare.outputs.image }}
      # All pods share one small host, and must not pull an image that was published earlier.
      - name: Install the chart, and write through its routers
        run: |
          helm install db ./pgraft-chart-*.tgz --timeout 10m \
            --set spread.machines=prefer,resources.requests.cpu=100m,image.pullPolicy=Never
          kubectl wait --for=condition=Available --timeout=2m deployment --all
          kubectl exec db-0 -- pgraft ctl health --wait --timeout 2min
          uri=$(kubectl get secret db-app -o 'jsonpath={.data.uri}' | base64 -d)
          kubectl exec db-0 -- psql "$uri" -c 'CREATE TABLE release_check AS SELECT 1 AS id'
      - if: failure()
        run: |
          kubectl describe pods
          kubectl logs --selector app.kubernetes.io/instance=db --all-containers --prefix --tail=200 --ignore-errors

  # This publishes first, so that no release is announced without its image.
  registry:
    if: github.event_name == 'push'
    needs: [prepare, audit, test, files, image, install, rpm, chart]
    environment: release
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      packages: write
    env:
      IMAGE: ${{ needs.prepare.outputs.image }}
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          pattern: image-*
          merge-multiple: true
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: chart
      - name: Log in
        run: |
          docker login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          helm registry login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
        env:
          TOKEN: ${{ github.token }}
      - name: Push the images that were tried, and one manifest for both
        run: |
          for arch in amd64 arm64; do
            docker load --input "image-$arch.tar"
            docker push "$IMAGE-$arch"
          done
          docker buildx imagetools create --tag "$IMAGE" "$IMAGE-amd64" "$IMAGE-arm64"
          docker buildx imagetools inspect "$IMAGE"
      - run: helm push pgraft-chart-*.tgz "oci://$REGISTRY/${GITHUB_REPOSITORY_OWNER,,}/charts"

  github:
    needs: registry
    environment: release
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
      id-token: write
      attestations: write
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          pattern: files-*
          path: built
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: chart
          path: release
      - name: Verify and collect the files
        run: |
          for folder in built/*; do (cd "$folder" && sha256sum --check SHA256SUMS); done
          cp built/*/*.{tar.gz,deb,rpm} built/files-ubuntu-24.04/*.{tgz,cdx.json} release
          cd release
          sha256sum pgraft* >SHA256SUMS
      - uses: actions/attest-build-provenance@a2bbfa25375fe432b6a289bc6b6cd05ecd0c4c32 # v4.1.0
        with:
          subject-path: release/*
      - name: Point the relative links of the notes at this tag
        run: |
          blob=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME
          sed -E "s|\]\(([^:)#][^:)]*)\)|]($blob/\1)|g" built/files-ubuntu-24.04/NOTES.md >NOTES.md
      - run: >-
          gh release create "$GITHUB_REF_NAME" release/* --verify-tag
          --notes-file NOTES.md
          --prerelease=${{ contains(github.ref_name, '-') }}
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}

  npm:
    needs: github
    environment: release
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: files-ubuntu-24.04
      - uses: actions/setup-node@48b55a011bda9f5d6aeb4c2d9c7362e8dae4041e # v6.4.0
        with:
          node-version: 26
      - run: npm publish ./pgraft-*.tgz --provenance --tag ${{ contains(github.ref_name, '-') && 'next' || 'latest' }}
