# The exhaustive tests, with new seeds every night. A row that fails prints the command that repeats it.
name: nightly
on:
  schedule:
    - cron: '17 2 * * *'
  workflow_dispatch:

permissions:
  contents: read

jobs:
  row:
    strategy:
      fail-fast: false
      matrix:
        # Each selects rows of tools/matrix.mjs.
        rows: ['exhaustive', 'random', 'faults:', 'endurance']
    runs-on: ubuntu-latest
    timeout-minutes: 300
    # As in test.yml.
    container:
      image: node:24-bookworm
      options: --init
    env:
      HOME: /root
      HOLDFAST_REQUIRE_ALL: '1'
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version-file: tools/deps/etcd/3.6/go.mod
          cache-dependency-path: tools/deps/etcd/3.6/go.sum
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: npm ci
      - run: npm run test:matrix -- --install --again "$ROWS"
        env:
          ROWS: ${{ matrix.rows }}

  # Each group of failures is printed with the command that replays it.
  simulation:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      image: node:24-bookworm
      options: --init
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: apt-get update && apt-get install -y --no-install-recommends redis-server
      - run: npm ci
      - run: npm run simulate -- --minutes 60 --coverage
