/** The global setup of the test projects that may import a package of tools/deps/integrations. */

import { installPackages } from '../../../tools/packages.mjs'

export function setup(): Promise<void> {
  return installPackages('integrations')
}
