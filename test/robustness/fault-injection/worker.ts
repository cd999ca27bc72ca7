/** The program of a worker process that locks with this library. */

import { runClient } from './client.ts'
import { connectToUrl } from './connect-to-url.ts'

void runClient(({ url, options }) => connectToUrl(url, options))
