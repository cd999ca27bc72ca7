/** A sortable table. The server sorts and truncates its rows. */

import type { ComponentChildren, JSX } from 'preact'
import { STATUSES } from '../../admin/statuses.ts'
import { formatCount } from '../../util/format.ts'
import { DEFAULT_ORDER, type Row, type TableData, type TableName } from '../api-types.ts'
import { Link } from './components.tsx'
import { getQuery, navigate } from './state.ts'

export interface Column<R> {
  readonly label: string
  /** The order after a first click on the heading. See `PageQuery`. */
  readonly order?: string
  readonly render: (row: R) => ComponentChildren
}

function Heading({
  table,
  label,
  order,
}: Column<never> & { readonly table: TableName }): JSX.Element {
  if (!order)
    return (
      <th scope="col" class="unsorted">
        {label}
      </th>
    )
  const current = getQuery()[table] ?? DEFAULT_ORDER
  const reversed = `-${order}`.replace('--', '')
  const direction = current.startsWith('-') ? 'descending' : 'ascending'
  return (
    <th scope="col" aria-sort={[order, reversed].includes(current) ? direction : undefined}>
      <Link to={{ [table]: current === order ? reversed : order }}>{label}</Link>
    </th>
  )
}

function openRow({ key }: Row, { target, detail: clickCount }: MouseEvent): void {
  // A double click on a dialog's button ends on the row behind it.
  if (clickCount <= 1 && !(target as Element).closest('a, button')) navigate({ open: key })
}

interface TableProps<R> extends TableData<R> {
  readonly table: TableName
  readonly title: string
  readonly columns: readonly Column<R>[]
  /** What to show if the server has no such rows. */
  readonly children: ComponentChildren
}

export function Table<R extends Row>({
  table,
  title,
  columns,
  rows,
  count,
  isEmpty,
  children,
}: TableProps<R>): JSX.Element {
  const { expand, open, text, only } = getQuery()
  const isTruncated = count > rows.length
  const noMatch = (
    <p>
      No {table} match. <Link to={{ text: '', only: '' }}>Clear the filter</Link>
    </p>
  )
  return (
    <section class={`card ${table}`}>
      <div class="head">
        <h2 id={table}>
          {title}{' '}
          <span class="count">
            {isTruncated && `${rows.length} of `}
            {formatCount(count)}
          </span>
        </h2>
        {expand === table ? (
          <Link to={{ expand: '' }}>Show fewer</Link>
        ) : (
          isTruncated && <Link to={{ expand: table }}>Show more</Link>
        )}
      </div>
      {text || only
        ? count === 0 && <div class="empty">{noMatch}</div>
        : isEmpty && <div class="empty first-use">{children}</div>}
      <table aria-labelledby={table} hidden={count === 0}>
        <thead>
          <tr>
            {columns.map((column) => (
              <Heading key={column.label} table={table} {...column} />
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row) => (
            <tr
              key={row.key}
              class={STATUSES[row.status].severity}
              aria-current={row.key === open}
              onClick={(event) => openRow(row, event)}
            >
              {columns.map(({ label, render }) => (
                <td key={label} data-label={label}>
                  {render(row)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </section>
  )
}
