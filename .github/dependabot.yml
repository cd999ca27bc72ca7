# The workflows pin each action to a commit. Dependabot proposes updates.
version: 2
updates:
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
