// The state of the statements panel, fed by the stream of statement samples.

import { type Signal, signal } from '@preact/signals';
import { readStatements } from '../api/client.ts';
import { type Shape, type ShapeOrder, withShapes } from '../model/shapes.ts';
import { type ShownStatement, type StatementFilter, withStatements } from '../model/statements.ts';

/** The recently routed statements, collected while the user is watching. */
export const statements: Signal<readonly ShownStatement[]> = signal<readonly ShownStatement[]>([]);
export const statementFilter: Signal<StatementFilter> = signal<StatementFilter>({ kind: 'all', text: '' });
/** Statistics by statement text since the user started watching. */
export const shapes: Signal<ReadonlyMap<string, Shape>> = signal<ReadonlyMap<string, Shape>>(new Map());
export const statementView: Signal<'each' | ShapeOrder> = signal<'each' | ShapeOrder>('each');
/** Null while not watching. `seen` counts all statements since the start, and `why` is the error that ended the stream. */
export const watching: Signal<{ readonly seen: number; readonly why: string | null } | null> = signal(null);

let stop: AbortController | null = null;

export function watchStatements(token: string): void {
  stop?.abort();
  const mine = new AbortController();
  stop = mine;
  watching.value = { seen: 0, why: null };
  shapes.value = new Map();
  readStatements(token, mine.signal, sample => {
    statements.value = withStatements(statements.value, sample);
    shapes.value = withShapes(shapes.value, sample);
    watching.value = { seen: (watching.value?.seen ?? 0) + sample.seen, why: null };
  }).catch((error: unknown) => {
    if (!mine.signal.aborted)
      watching.value = { seen: watching.value?.seen ?? 0, why: error instanceof Error ? error.message : String(error) };
  });
}

export function unwatchStatements(): void {
  stop?.abort();
  stop = null;
  watching.value = null;
}
