/** The flags with which a child process of this Node.js runs TypeScript. None from 22.18 on. */
export const STRIP_TYPES: readonly string[] = process.features.typescript
  ? []
  : ['--experimental-strip-types', '--disable-warning=ExperimentalWarning']
