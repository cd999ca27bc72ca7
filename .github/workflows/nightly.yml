# Every row of the matrix and a scan of the simulation, with new seeds every night.
name: nightly
on:
  schedule:
    - cron: '17 2 * * *'
  workflow_dispatch:

permissions:
  contents: read

jobs:
  matrix:
    uses: ./.github/workflows/matrix.yml

  # Each group of failures is printed with the command that replays it.
  simulation:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      image: node:26-bookworm
      options: --init
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: apt-get update && apt-get install -y --no-install-recommends redis-server
      - run: npm ci
      - run: npm run simulate -- --minutes 60 --coverage
