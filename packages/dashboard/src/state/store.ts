// The dashboard's global state, as signals. The live updates and the user's actions write them, and the views read them.

import { computed, type ReadonlySignal, type Signal, signal } from '@preact/signals';
import type { ClusterEvent, TermRecord } from '@understudy/core/cluster';
import type { LoadAnswer, StatusDocument } from '../../../server/src/api/types.ts';
import type { Operation } from '../api/operation.ts';
import { type Election, electionsOf } from '../model/elections.ts';
import type { EventFilter } from '../model/events.ts';
import type { Contact } from '../model/notices.ts';
import type { Sample } from '../model/samples.ts';

/** The open dialog; there is at most one. `next` is the operation to continue with once the user has entered the token. */
export type OpenDialog =
  | { readonly kind: 'none' }
  | { readonly kind: 'unlock'; readonly next: Operation | null; readonly why: string | null }
  | { readonly kind: 'confirm'; readonly operation: Operation }
  | { readonly kind: 'member'; readonly id: string };

/** The latest status document, or null before the first one. */
export const status: Signal<StatusDocument | null> = signal(null);
/** Null until it has loaded, and if the supervisor's version does not provide it. */
export const load: Signal<LoadAnswer | null> = signal(null);
export const contact: Signal<Contact> = signal<Contact>({ kind: 'connecting' });
export const samples: Signal<readonly Sample[]> = signal<readonly Sample[]>([]);
export const events: Signal<readonly ClusterEvent[]> = signal<readonly ClusterEvent[]>([]);
export const history: Signal<readonly TermRecord[]> = signal<readonly TermRecord[]>([]);
export const token: Signal<string | null> = signal(null);
export const dialog: Signal<OpenDialog> = signal<OpenDialog>({ kind: 'none' });
export const eventFilter: Signal<EventFilter> = signal<EventFilter>({ group: 'all', text: '' });

export const elections: ReadonlySignal<readonly Election[]> = computed(() => electionsOf(events.value, history.value));
export const latest: ReadonlySignal<Sample | null> = computed(() => samples.value.at(-1) ?? null);

/** Opens the confirmation dialog for an operation, after asking for the token if there is none. */
export function request(operation: Operation): void {
  dialog.value = token.value === null ? { kind: 'unlock', next: operation, why: null } : { kind: 'confirm', operation };
}

export function closeDialog(): void {
  dialog.value = { kind: 'none' };
}
