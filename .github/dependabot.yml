# The workflows pin each action to a commit. Dependabot proposes updates.
version: 2
updates:
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
  # The backends use undocumented members of their drivers, so each new release must be tested.
  - package-ecosystem: npm
    # The other folders pin versions that the docs name: of Node.js, and of the measured libraries.
    directories:
      - /
      - /site
      - /tools/deps/checks
      - /tools/deps/coverage
      - /tools/deps/emulators
      - /tools/deps/integrations
      - /tools/deps/loaders
      - /tools/deps/prisma
    schedule:
      interval: weekly
    # Keeps the caret ranges of the runtime dependencies.
    versioning-strategy: increase-if-necessary
    # A major version gets its own pull request, so that its failure blocks no other update.
    groups:
      vitest:
        patterns: [vitest, '@vitest/*']
      compatible:
        update-types: [minor, patch]
    # Older major versions of these are deliberate.
    ignore:
      - dependency-name: node-linux-*
        update-types: ['version-update:semver-major']
      - dependency-name: '@types/node'
        update-types: ['version-update:semver-major']
      - dependency-name: typescript
        update-types: ['version-update:semver-major']
