#!/usr/bin/env node
'use strict'

// Use only ES5 syntax here, so that even a very old Node can print the version error.
var version = process.versions.node.split('.')
var major = Number(version[0])
var minor = Number(version[1])

// `engines` requires Node 26. This refuses only the versions that lack a built-in of holdfast.
if (major < 22 || (major === 22 && minor < 13)) {
  process.stderr.write(
    'holdfast needs Node 26 or later; this is Node ' +
      process.versions.node +
      '. Install a newer Node, or put it first on PATH.\n'
  )
  process.exitCode = 78
} else {
  require('./start.cjs')
}
