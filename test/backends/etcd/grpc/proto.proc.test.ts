import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { generateProto, PROTO_DIRECTORY } from '../../../../tools/build/proto.ts'
import { installPackages } from '../../../../tools/packages.mjs'

await installPackages('checks')

test('the generated code is current. If not, run: npm run generate', () => {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-proto-'))
  onTestFinished(() => rmSync(folder, { recursive: true }))
  generateProto(folder)
  const read = (directory: string): string => readFileSync(join(directory, 'etcd_pb.ts'), 'utf8')
  expect(read(PROTO_DIRECTORY)).toBe(read(folder))
})
