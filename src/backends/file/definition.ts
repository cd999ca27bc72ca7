import type { BackendDefinition } from '../../backend-kit/backend-definition.ts'
import { createFileBackend } from './index.ts'
import { parseFileUrl } from './url.ts'

export const FILE: BackendDefinition = {
  kind: 'file',
  drivers: [],
  fromUrl: (url) => createFileBackend(parseFileUrl(url)),
}
