name: test
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  all:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    # .ci/run installs Debian's packages as root.
    # Tests kill processes, and --init reaps their orphans.
    container:
      image: node:26-bookworm
      options: --init
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          # The upgrade tests run an older version.
          fetch-depth: 0
      # Go and micromamba install the current servers. Without them, tests fall back to Debian's.
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version-file: tools/deps/etcd/3.6/go.mod
          cache-dependency-path: tools/deps/etcd/3.6/go.sum
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none
      # The checkout belongs to the runner's user, so git would refuse to read it as root.
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run
        env:
          # GitHub sets HOME to another user's directory.
          HOME: /root
          # Fail if a server cannot be installed, instead of skipping its tests.
          HOLDFAST_REQUIRE_ALL: '1'

  file-store:
    # Other platforms do not block a release. docs/platforms.md describes their test coverage.
    if: github.ref_type != 'tag'
    strategy:
      fail-fast: false
      matrix:
        include:
          - os: macos-latest
            tests: test/backends/file test/conformance/file.test.ts test/docs/recipes/one-machine.proc.test.ts
          - os: windows-latest
            tests: test/compatibility/windows.proc.test.ts test/conformance/file.test.ts
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
        with:
          node-version: 26
      - run: npm ci
      - run: npm run build
      - run: npx vitest run ${{ matrix.tests }}
        env:
          # The default temporary directory of macOS is too long for Unix socket paths.
          TMPDIR: /tmp
      - run: npm run demo
