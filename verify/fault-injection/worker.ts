/** The program of a worker process that locks with this library. */
import { connect } from '../../src/connect.ts'
import { runClient } from './client.ts'

void runClient(({ url, options }) => connect(url, options))
