# Deploy lock across CI steps. `holdfast run` holds a lock for only one command. To hold it across
# several steps of a pipeline, this GitHub Actions workflow uses `holdfast acquire`. That command
# prints a token, which the later steps read from HOLDFAST_TOKEN.
#
# Copy it to .github/workflows/, install the holdfast CLI on the runner, and store the URL of your
# lock server in the secret HOLDFAST_URL. `migrate.sh` and `deploy.sh` stand for your own steps.
#
# - Choose a `--ttl` that covers the steps between two renewals. If the lease expires, the current
#   step keeps running without the lock, and the next `renew` or `release` fails with exit code 79.
# - Release the lock in an `always()` step, so that a failed deploy does not block the next one. If
#   the runner itself crashes, the lease expires after `--ttl`.
# - Mask the token before you export it, or GitHub prints it in the log of every later step.
# - Keep the assignment separate from any `export`. `export TOKEN=$(holdfast acquire …)` hides the
#   exit code, so the pipeline would continue without the lock.
on: workflow_dispatch
jobs:
  deploy:
    runs-on: self-hosted
    env:
      HOLDFAST_URL: ${{ secrets.HOLDFAST_URL }}
    steps:
      - uses: actions/checkout@v7
      - run: |
          token=$(holdfast acquire deploy --ttl 30m --wait 1h --label "run $GITHUB_RUN_ID") || exit
          echo "::add-mask::$token"
          echo "HOLDFAST_TOKEN=$token" >> "$GITHUB_ENV"
      - run: ./migrate.sh
      - run: holdfast renew deploy --ttl 30m
      - run: ./deploy.sh
      - if: always() && env.HOLDFAST_TOKEN != ''
        run: holdfast release deploy
