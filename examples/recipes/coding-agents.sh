#!/bin/sh
# Coding agents in one checkout. Agents that share a checkout can get in each other's way when they
# install packages, commit or start a server. With this script, they take turns.
#
# Replace `my-app` and the commands with your own, and tell the agents to run these in the root of
# the checkout:
#
#   ./coding-agents.sh install
#   ./coding-agents.sh test
#   ./coding-agents.sh commit MESSAGE FILE...
#   ./coding-agents.sh dev
#   ./coding-agents.sh stop-dev

# Finds holdfast and vite among the project's packages.
PATH=$PWD/node_modules/.bin:$PATH

# `file:` stores the locks in your home directory. If a sandbox makes that directory read-only,
# write `file:/path/to/checkout/.locks` for all agents.
url=file:

case $1 in
  install)
    exec holdfast run my-app/packages --url "$url" --wait 10m -- npm install
    ;;
  test)
    # Several agents can run the tests at once, but never during `npm install`.
    exec holdfast run my-app/packages --url "$url" --wait 10m --shared -- npm test
    ;;
  commit)
    # Both commands run under one lock, so an agent cannot commit files that another has staged.
    shift
    exec holdfast run my-app/git --url "$url" --wait 1m -- \
      sh -c 'message=$1; shift; git add -- "$@" && git commit --message "$message"' sh "$@"
    ;;
  dev)
    # If the server is already running, this says who started it and exits with code 75.
    exec holdfast run port:3000 --url "$url" -n -- vite --port 3000
    ;;
  stop-dev)
    exec holdfast release port:3000 --url "$url" --request
    ;;
  *)
    echo "usage: $0 install | test | commit MESSAGE FILE... | dev | stop-dev" >&2
    exit 64
    ;;
esac
