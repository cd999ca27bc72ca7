/** Gives any text to the parser of `kubernetes:` URLs, whose file imports the optional driver. */

import { parseKubernetesUrl } from '../../../src/backends/kubernetes/url.ts'
import { testUrlProperties } from '../../harness/helpers/url-properties.ts'

testUrlProperties(parseKubernetesUrl, ['kubernetes'])
