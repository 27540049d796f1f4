// The dashboard's global state, held in Preact signals. Live updates and user actions write the signals, and the views
// read them.

import { computed, type ReadonlySignal, type Signal, signal } from '@preact/signals';
import type { ClusterEvent } from '@understudy/core/cluster';
import type { ResourceUsageResponse, StatusDocument, TimedTermRecord } from '../../../server/src/api/types.ts';
import type { DashboardOperation } from '../api/operation.ts';
import { buildElections, type ChartMark, type Election, toChartMarks } from '../model/elections.ts';
import type { EventFilter } from '../model/events.ts';
import type { ConnectionState } from '../model/notices.ts';
import { type ChartSample, SAMPLE_WINDOW_MS } from '../model/samples.ts';

/**
 * The open dialog; there is at most one. The `unlock` dialog asks for the API token. Its `pendingOperation` continues
 * once the user has entered a token, and its `reason` explains why the previous token was rejected.
 */
export type DialogState =
  | { readonly kind: 'none' }
  | { readonly kind: 'unlock'; readonly pendingOperation: DashboardOperation | null; readonly reason: string | null }
  | { readonly kind: 'confirm'; readonly operation: DashboardOperation }
  | { readonly kind: 'member'; readonly id: string };

/** The latest status document, or null before the first one. */
export const clusterStatus: Signal<StatusDocument | null> = signal(null);
/** The cluster's resource usage. Null until it has been fetched, or if the supervisor is too old to provide it. */
export const resourceUsage: Signal<ResourceUsageResponse | null> = signal(null);
export const connectionState: Signal<ConnectionState> = signal<ConnectionState>({ kind: 'connecting' });
export const chartSamples: Signal<readonly ChartSample[]> = signal<readonly ChartSample[]>([]);
export const clusterEvents: Signal<readonly ClusterEvent[]> = signal<readonly ClusterEvent[]>([]);
/** One record per term (a numbered period with one primary), oldest first. Null until the first response. */
export const termHistory: Signal<readonly TimedTermRecord[] | null> = signal<readonly TimedTermRecord[] | null>(null);
export const apiToken: Signal<string | null> = signal(null);
export const activeDialog: Signal<DialogState> = signal<DialogState>({ kind: 'none' });
export const eventFilter: Signal<EventFilter> = signal<EventFilter>({ group: 'all', text: '' });

export const elections: ReadonlySignal<readonly Election[]> = computed(() =>
  buildElections(clusterEvents.value, termHistory.value ?? []),
);
export const latestChartSample: ReadonlySignal<ChartSample | null> = computed(() => chartSamples.value.at(-1) ?? null);
export const chartMarks: ReadonlySignal<readonly ChartMark[]> = computed(() =>
  latestChartSample.value ? toChartMarks(elections.value, latestChartSample.value.atMs - SAMPLE_WINDOW_MS) : [],
);

/**
 * Opens the confirmation dialog for an operation. If no API token is set, first opens the dialog that asks for the
 * token.
 */
export function requestOperation(operation: DashboardOperation): void {
  activeDialog.value =
    apiToken.value === null
      ? { kind: 'unlock', pendingOperation: operation, reason: null }
      : { kind: 'confirm', operation };
}

/** Opens the dialog that asks for the token. An operation that awaits its confirmation continues afterwards. */
export function askForToken(reason: string | null = null): void {
  const dialog = activeDialog.value;
  if (dialog.kind === 'unlock') return;
  activeDialog.value = {
    kind: 'unlock',
    pendingOperation: dialog.kind === 'confirm' ? dialog.operation : null,
    reason,
  };
}

/** Calls `forget` whenever the page is locked, so that nothing stays that was fetched with the token. */
export function onLock(forget: () => void): void {
  apiToken.subscribe(token => token === null && forget());
}

export function closeDialog(): void {
  activeDialog.value = { kind: 'none' };
}
