// Derives the notices of the health banner from the cluster's status.

import type { ResourceWarning, StatusDocument } from '../../../server/src/api/types.ts';
import { formatZonedTime, pluralize } from './format.ts';
import { describeLogicalSlot } from './logical-slots.ts';

export type NoticeSeverity = 'good' | 'note' | 'warning' | 'danger';

/** A message in the health banner. */
export interface HealthNotice {
  readonly severity: NoticeSeverity;
  readonly title: string;
  readonly text: string;
}

/** The state of the page's connection to the supervisor, the process that serves the HTTP API. */
export type ConnectionState =
  | { readonly kind: 'connecting' }
  | { readonly kind: 'live' }
  | { readonly kind: 'lost'; readonly sinceMs: number; readonly reason: string };

/** Returns at least one notice, the most severe first. The first one is the headline. */
export function buildHealthNotices(
  status: StatusDocument | null,
  connection: ConnectionState,
  warnings: readonly ResourceWarning[] = [],
): readonly [HealthNotice, ...HealthNotice[]] {
  const lostContact = lostContactNotice(connection, status !== null);
  if (status === null)
    return [
      lostContact ?? {
        severity: 'note',
        title: 'Connecting',
        text: 'Asking Understudy for the state of the cluster.',
      },
    ];
  const candidates = [
    lostContact,
    noPrimaryNotice(status),
    blockedWritesNotice(status),
    ...alarmNotices(status),
    durabilityNotice(status),
    archiveFailureNotice(status),
    pausedNotice(status),
    degradedNotice(status),
  ];
  const [first, ...rest] = candidates.filter(notice => notice !== null);
  // Warnings are about future problems, so they are never the headline.
  return [
    first ?? { severity: 'good', title: 'Healthy', text: status.summary },
    ...rest,
    ...(status.limit ? [{ severity: 'warning', title: 'At capacity', text: status.limit.message } as const] : []),
    ...logicalSlotNotices(status),
    ...warnings.map(resourceWarningNotice),
  ];
}

function resourceWarningNotice({ title, member, message }: ResourceWarning): HealthNotice {
  return { severity: 'warning', title: member === null ? `${title}.` : `${title} on ${member}.`, text: message };
}

function lostContactNotice(connection: ConnectionState, hasStatus: boolean): HealthNotice | null {
  if (connection.kind !== 'lost') return null;
  const staleStateNote = hasStatus ? ' This is the last known state.' : '';
  return {
    severity: 'danger',
    title: 'No contact',
    text: `Understudy has not answered since ${formatZonedTime(connection.sinceMs)} (${connection.reason}).${staleStateNote}`,
  };
}

function noPrimaryNotice(status: StatusDocument): HealthNotice | null {
  if (status.verdict !== 'no-primary') return null;
  const queuedStatementsNote = status.router.held > 0 ? ` ${pluralize(status.router.held, 'statement')} waiting.` : '';
  return {
    severity: 'danger',
    title: 'No primary',
    text: `${capitalizeUnlessMemberName(status.summary.replace(/^No primary: /, ''), status)}${queuedStatementsNote}`,
  };
}

/** Capitalizes the text unless it starts with a member's name. */
function capitalizeUnlessMemberName(text: string, { members }: StatusDocument): string {
  const [firstWord] = text.split(/[\s,:;']/);
  return members.some(member => member.id === firstWord) ? text : text.charAt(0).toUpperCase() + text.slice(1);
}

function blockedWritesNotice({ durability, summary }: StatusDocument): HealthNotice | null {
  return durability.blocked ? { severity: 'danger', title: 'Writes are blocked', text: summary } : null;
}

/** The first sentence of an alarm says what has happened. Several members can raise the same alarm. */
function alarmNotices({ alarms }: StatusDocument): readonly HealthNotice[] {
  const messages = alarms.map(({ code, message }) => `${message} Runbook: \`docs/runbook.md#${code}\``);
  return [...new Set(messages)].map(message => {
    const [title = message, ...rest] = message.split(/(?<=\.) /);
    return { severity: 'danger', title, text: rest.join(' ') };
  });
}

function logicalSlotNotices({ logicalSlots = [] }: StatusDocument): readonly HealthNotice[] {
  return logicalSlots
    .filter(slot => !slot.survivesFailover)
    .map(slot => ({
      severity: 'warning',
      title: `The logical slot ${slot.name} is at risk`,
      text: describeLogicalSlot(slot),
    }));
}

function durabilityNotice(status: StatusDocument): HealthNotice | null {
  if (status.durability.protected || status.verdict === 'no-primary') return null;
  if (status.durability.doubt !== undefined)
    return { severity: 'danger', title: 'Writes may not be protected', text: `Cause: ${status.durability.doubt}.` };
  if (status.durability.mode === 'async') {
    return {
      severity: 'note',
      title: 'Asynchronous replication',
      text: 'Commits are acknowledged before a replica has them. A failover may lose the last ones.',
    };
  }
  if (status.members.length === 1) {
    return {
      severity: 'warning',
      title: 'Not protected',
      text: 'There is one member and nothing to fail over to. Add a replica.',
    };
  }
  return {
    severity: 'danger',
    title: 'Writes are not protected',
    text: 'There is no synchronous standby. If the primary is lost now, so are its last commits.',
  };
}

/** Covers the time before a failure becomes an alarm. */
function archiveFailureNotice({ archive }: StatusDocument): HealthNotice | null {
  if (archive?.state !== 'failing' || archive.alarm !== undefined) return null;
  return {
    severity: 'warning',
    title: 'WAL archiving is failing',
    text: `Cause: ${archive.why ?? 'unknown'}. The servers keep their WAL until it is archived, up to max_slot_wal_keep_size.`,
  };
}

function pausedNotice(status: StatusDocument): HealthNotice | null {
  if (!status.paused) return null;
  return {
    severity: 'warning',
    title: 'Paused',
    text: 'Automatic failover and repairs are off: a primary that is lost now is not replaced.',
  };
}

function degradedNotice(status: StatusDocument): HealthNotice | null {
  return status.verdict === 'degraded' && !status.durability.blocked
    ? { severity: 'warning', title: 'Degraded', text: status.summary }
    : null;
}
