/** The page's keyboard shortcuts. */

import { closeDetailPanel, navigate } from './state.ts'

function moveRowFocus(by: number): void {
  const links = [...document.querySelectorAll<HTMLElement>('tbody .name')]
  const index = links.indexOf(document.activeElement as HTMLElement)
  links[Math.max(index + by, 0)]?.focus()
}

const SHORTCUTS: Readonly<Record<string, () => void>> = {
  '/': () => document.querySelector('input')?.focus(),
  j: () => moveRowFocus(1),
  k: () => moveRowFocus(-1),
  w: () => navigate({ locks: '-waiters' }),
  Escape: closeDetailPanel,
}

export function handleShortcut(event: KeyboardEvent): void {
  const search = document.querySelector<HTMLElement>('header input:focus')
  // An input method uses these keys to finish a word.
  const leavesSearch = /^(?:Escape|Enter)$/.test(event.key) && !event.isComposing
  const act = search ? leavesSearch && (() => search.blur()) : SHORTCUTS[event.key]
  const hasModifier = event.ctrlKey || event.metaKey || event.altKey
  if (!act || hasModifier || document.querySelector('dialog[open]')) return
  event.preventDefault()
  act()
}
