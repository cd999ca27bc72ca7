# One job for each row of tools/test/matrix.mjs. A failed row prints the command that repeats it.
name: matrix
on: [workflow_call, workflow_dispatch]

permissions:
  contents: read

jobs:
  rows:
    runs-on: ubuntu-latest
    timeout-minutes: 15
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
        with:
          node-version: 26
      - run: npm ci
      - id: list
        # Sets pipefail.
        shell: bash
        run: |
          names=$(node tools/test/matrix.mjs --list | jq --raw-input --null-input --compact-output '[inputs]')
          echo "names=$names" >> "$GITHUB_OUTPUT"

  row:
    needs: rows
    name: ${{ matrix.row }}
    strategy:
      fail-fast: false
      matrix:
        row: ${{ fromJSON(needs.rows.outputs.names) }}
    runs-on: ubuntu-latest
    timeout-minutes: 120
    # As in test.yml.
    container:
      image: node:26-bookworm
      options: --init
    env:
      HOME: /root
      HOLDFAST_REQUIRE_ALL: '1'
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          # The upgrade row runs an older version.
          fetch-depth: 0
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version-file: tools/deps/etcd/3.6/go.mod
          cache-dependency-path: tools/deps/etcd/3.6/go.sum
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: npm ci
      - run: npm run test:matrix -- --install "$ROW"
        env:
          ROW: ${{ matrix.row }}
