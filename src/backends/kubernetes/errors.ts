import { BackendError } from '../../errors/errors.ts'

export function configError(message: string, cause?: unknown): BackendError {
  return new BackendError('INVALID_CONFIG', `kubernetes: ${message}`, { cause })
}
