/** The program of a worker process that locks with this library. */
import { connectToUrl } from './connect-to-url.ts'
import { runClient } from './client.ts'

void runClient(({ url, options }) => connectToUrl(url, options))
