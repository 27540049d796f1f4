// The dashboard's global state, as signals. The live updates and the user's actions write them, and the views read
// them.

import { computed, type ReadonlySignal, type Signal, signal } from '@preact/signals';
import type { ClusterEvent, TermRecord } from '@understudy/core/cluster';
import type { LoadResponse, StatusDocument } from '../../../server/src/api/types.ts';
import type { DashboardOperation } from '../api/operation.ts';
import { buildElections, type Election } from '../model/elections.ts';
import type { EventFilter } from '../model/events.ts';
import type { ConnectionState } from '../model/notices.ts';
import type { ChartSample } from '../model/samples.ts';

/** The open dialog; there is at most one. The `unlock` dialog asks for the API token: `pendingOperation` continues once the user has entered it, and `reason` explains why the previous token was rejected. */
export type OpenDialog =
  | { readonly kind: 'none' }
  | { readonly kind: 'unlock'; readonly next: DashboardOperation | null; readonly why: string | null }
  | { readonly kind: 'confirm'; readonly operation: DashboardOperation }
  | { readonly kind: 'member'; readonly id: string };

/** The latest status document, or null before the first one. */
export const status: Signal<StatusDocument | null> = signal(null);
/** The cluster's resource usage. Null until it has been fetched, or if the supervisor is too old to provide it. */
export const resourceLoad: Signal<LoadResponse | null> = signal(null);
export const connectionState: Signal<ConnectionState> = signal<ConnectionState>({ kind: 'connecting' });
export const samples: Signal<readonly ChartSample[]> = signal<readonly ChartSample[]>([]);
export const events: Signal<readonly ClusterEvent[]> = signal<readonly ClusterEvent[]>([]);
/** One record per term (the numbered period of one primary), oldest first. */
export const history: Signal<readonly TermRecord[]> = signal<readonly TermRecord[]>([]);
export const token: Signal<string | null> = signal(null);
export const dialog: Signal<OpenDialog> = signal<OpenDialog>({ kind: 'none' });
export const eventFilter: Signal<EventFilter> = signal<EventFilter>({ group: 'all', text: '' });

export const elections: ReadonlySignal<readonly Election[]> = computed(() =>
  buildElections(events.value, history.value),
);
export const latestSample: ReadonlySignal<ChartSample | null> = computed(() => samples.value.at(-1) ?? null);

/** Opens the confirmation dialog for an operation, after asking for the token if there is none. */
export function requestOperation(operation: DashboardOperation): void {
  dialog.value = token.value === null ? { kind: 'unlock', next: operation, why: null } : { kind: 'confirm', operation };
}

export function closeDialog(): void {
  dialog.value = { kind: 'none' };
}
