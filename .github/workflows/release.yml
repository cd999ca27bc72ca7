# A pushed tag stages the package on npm. A maintainer reviews and publishes it (tools/releasing.md).
name: release
on:
  push:
    tags: ['v*']

permissions: {}

jobs:
  # Only tests with fixed seeds block a release. The matrix and the scan run nightly.
  test:
    permissions:
      contents: read
    uses: ./.github/workflows/test.yml

  # This job runs third-party code, so it has no permission to publish.
  pack:
    runs-on: ubuntu-latest
    timeout-minutes: 15
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
        with:
          node-version: 26
      - run: npm ci
      - run: npm run build
      - run: node test/docs/release.ts
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: package
          path: '*.tgz'
          if-no-files-found: error

  stage:
    needs: [test, pack]
    runs-on: ubuntu-latest
    timeout-minutes: 15
    permissions:
      # npm trusts this workflow to stage a package, but not to publish it. No secret is needed,
      # and a compromised job cannot publish.
      id-token: write
    steps:
      - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
        with:
          node-version: 26
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: package
      # The npm bundled with Node may be too old for `stage`.
      - run: npx --yes npm@11.19.1 stage publish ./holdfast-[0-9]*.tgz --provenance --access public --tag "$DIST_TAG"
        env:
          # npm rejects a prerelease without an explicit dist-tag.
          DIST_TAG: ${{ contains(github.ref_name, '-') && 'next' || 'latest' }}
