/** Runs both halves of the example in docs/common-mistakes.md that can end its process. */
import { expect, test } from 'vitest'
import { readCodeBlocks } from '../../tools/docs/pages.ts'
import type { ExitResult } from '../harness/helpers/host.ts'
import { Host } from '../harness/helpers/host.ts'

const example = readCodeBlocks('docs/common-mistakes.md').find(({ code }) =>
  code.includes('createInterface'),
)
const [wrong = '', right = ''] = example?.code.split('// Right\n') ?? []

/** The stream must still be open at the third row, so the file is larger than its buffers. */
const ROWS = Array.from({ length: 10_000 }, (_, index) => `${index + 1},${'x'.repeat(500)}\n`)

/** Runs one half, and prints its error and the number of rows that it has passed to `save`. */
function importRows(code: string, atThirdRow: string): Promise<ExitResult> {
  const program = `
    import { createReadStream } from 'node:fs'
    import { createInterface } from 'node:readline'
    import { connect } from 'holdfast'

    const locks = connect('memory:')
    let rowCount = 0
    async function save() {
      rowCount += 1
      if (rowCount === 3) ${atThirdRow}
    }
    try {
      ${code}
    } catch (error) {
      console.log(error.code ?? error.message, rowCount)
    }`
  return new Host('importer')
    .writeFile('rows.csv', ROWS.join(''))
    .writeFile('main.mjs', program)
    .start([process.execPath, 'main.mjs']).ended
}

const THROW = `throw new Error('bad row')`

test('a bad row ends the process of the wrong half, with an error that says why', async () => {
  expect(await importRows(wrong, THROW)).toMatchObject({
    code: 1,
    stderr: expect.stringMatching(/AbortError.*readline interface .* an "error" listener/s),
  })
})

test('an error listener helps on the readline interface, but not on its stream', async () => {
  const listenOn = (call: string): string => wrong.replace(call, `$&.on('error', () => {})`)
  expect(await importRows(listenOn(`'rows.csv', { signal })`), THROW)).toMatchObject({ code: 1 })
  expect(await importRows(listenOn('createInterface({ input })'), THROW)).toMatchObject({ code: 0 })
})

test('a bad row only rejects the run of the right half', async () => {
  expect(await importRows(right, THROW)).toEqual({ code: 0, stdout: 'bad row 3\n', stderr: '' })
})

test('the right half saves no further row after its signal has aborted', async () => {
  const result = await importRows(right, 'void locks.close()')
  expect(result).toEqual({ code: 0, stdout: 'CLOSED 3\n', stderr: '' })
})
