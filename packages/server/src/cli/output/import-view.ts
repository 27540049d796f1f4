// Renders the status of a cluster that is still importing another server.

import { formatBytes } from '@understudy/core/cluster';
import { type ImportStatus, summarizeImport } from '../../cluster-dir/import-status.ts';

/** The fields of a cluster's status document that scripts test, with the import's own. */
export interface ImportStatusDocument {
  readonly verdict: 'no-primary';
  readonly summary: string;
  readonly primary: null;
  readonly members: readonly [];
  readonly import: ImportStatus;
}

const NEXT_STEPS: Readonly<Record<ImportStatus['phase'], string>> = {
  copying: 'To give up, run `understudy destroy`.',
  following:
    'Check with `understudy cluster finish-import --dry-run`, stop the writers, and run it without that option. To give up, run `understudy destroy`.',
  switching: 'The cluster starts by itself. `understudy cluster finish-import` waits for that.',
  finished: 'The cluster is starting.',
  interrupted:
    'A running member service tries again by itself. Otherwise start the import as before, or give up with `understudy destroy`.',
};

export function toImportStatusDocument(status: ImportStatus): ImportStatusDocument {
  const summary = `The cluster has not started yet; ${summarizeImport(status)}.`;
  return { verdict: 'no-primary', summary, primary: null, members: [], import: status };
}

export function renderImportStatus({ summary, import: status }: ImportStatusDocument): string {
  const { source, phase, obstacle, slots, slotsAtMs, notes } = status;
  const seenAt = `${new Date(slotsAtMs).toISOString().slice(0, 19).replace('T', ' ')} UTC`;
  return `${[
    summary,
    '',
    ...(obstacle === null ? [] : [`  obstacle  ${obstacle}`]),
    ...slots.map(
      ({ name, retainedBytes }) =>
        `  slot      ${name} keeps ${formatBytes(retainedBytes)} of WAL on ${source} (as of ${seenAt})`,
    ),
    ...notes.map(({ message }) => `  note      ${message}.`),
    `  next      ${NEXT_STEPS[phase]}`,
  ].join('\n')}\n`;
}
