/**
 * Builds the package when a user installs it from a git URL: npm runs `npm install` in a temporary
 * clone, and then packs that clone.
 *
 * This is the `prepare` script of the workspace, whose manifest is not published. In the root's
 * manifest, it would make npm warn each user of the tarball about an install script.
 */

import { execSync } from 'node:child_process'

// After `npm ci`, each command that needs the build starts it.
if (process.env.npm_command !== 'ci')
  execSync('npm run build', { cwd: new URL('../..', import.meta.url), stdio: 'inherit' })
