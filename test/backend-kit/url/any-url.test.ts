/** Gives any text to the backends' URL parsers, and to the advice for other tools' strings. */

import { SCHEMES_BY_KIND } from '../../../src/backend-kit/backend-definition.ts'
import { parseFileUrl } from '../../../src/backends/file/url.ts'
import { createBackendForUrl } from '../../../src/connect/connect.ts'
import { testUrlProperties } from '../../harness/helpers/url-properties.ts'

/** A `file:` URL has a path, and no password. */
const { file: _, ...SERVER_SCHEMES } = SCHEMES_BY_KIND
const FOREIGN_SCHEMES =
  'http https tcp tls unix jdbc:postgresql jdbc:mysql mysql+pymysql pgsql pdo-mysql'.split(' ')

testUrlProperties(
  (url) => (url.startsWith('file:') ? parseFileUrl(url) : createBackendForUrl(url)),
  [...Object.values(SERVER_SCHEMES).flat(), ...FOREIGN_SCHEMES],
)
