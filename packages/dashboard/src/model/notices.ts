// Derives the notices of the health banner from the cluster's status.

import type { ResourceWarning, StatusDocument } from '../../../server/src/api/types.ts';
import { formatClock, pluralize } from './format.ts';

export type NoticeTone = 'good' | 'note' | 'warning' | 'danger';

/** A message in the health banner. */
export interface HealthNotice {
  readonly tone: NoticeTone;
  readonly title: string;
  readonly text: string;
}

/** The state of the page's connection to the supervisor. */
export type ConnectionState =
  | { readonly kind: 'connecting' }
  | { readonly kind: 'live' }
  | { readonly kind: 'lost'; readonly sinceMs: number; readonly why: string };

/** Returns at least one notice, the most severe first. The first one is the headline. */
export function buildNotices(
  status: StatusDocument | null,
  contact: ConnectionState,
  warnings: readonly ResourceWarning[] = [],
): readonly [HealthNotice, ...HealthNotice[]] {
  const lost = lostContactNotice(contact, status !== null);
  if (status === null)
    return [lost ?? { tone: 'note', title: 'Connecting', text: 'Asking the supervisor for the state of the cluster.' }];
  const others = [
    lost,
    noPrimaryNotice(status),
    ...alarmNotices(status),
    unprotectedNotice(status),
    archiveFailureNotice(status),
    pausedNotice(status),
    degradedNotice(status),
  ];
  const [first, ...rest] = others.filter(notice => notice !== null);
  // Warnings are about future problems, so they are never the headline.
  return [first ?? { tone: 'good', title: 'Healthy', text: status.summary }, ...rest, ...warnings.map(toNotice)];
}

const TITLES: Readonly<Record<ResourceWarning['code'], string>> = {
  'disk-fills': 'The disk is almost full.',
  'sessions-near-limit': 'Few connections are left',
  'long-transaction': 'A long transaction',
  'sessions-blocked': 'Blocked sessions',
  'transaction-ids': 'Transaction IDs run out',
  'slot-holds-wal': 'A replication slot keeps WAL',
  'certificate-ends': 'A certificate expires.',
  'etcd-node-down': 'An etcd node is down.',
  'etcd-fills': 'etcd is almost full.',
  'backup-old': 'No recent base backup.',
};

function toNotice({ code, member, message }: ResourceWarning): HealthNotice {
  return { tone: 'warning', title: member === null ? TITLES[code] : `${TITLES[code]} on ${member}.`, text: message };
}

function lostContactNotice(contact: ConnectionState, hasStatus: boolean): HealthNotice | null {
  if (contact.kind !== 'lost') return null;
  const last = hasStatus ? ' This is the last known state.' : '';
  return {
    tone: 'danger',
    title: 'No contact',
    text: `The supervisor has not answered since ${formatClock(contact.sinceMs)} (${contact.why}).${last}`,
  };
}

function noPrimaryNotice(status: StatusDocument): HealthNotice | null {
  if (status.verdict !== 'no-primary') return null;
  const held = status.router.held > 0 ? ` ${pluralize(status.router.held, 'statement')} held until there is one.` : '';
  return {
    tone: 'danger',
    title: 'No primary',
    text: `${capitalize(status.summary.replace(/^No primary: /, ''), status)}${held}`,
  };
}

/** Capitalizes the text unless it starts with a member's name. */
function capitalize(text: string, { members }: StatusDocument): string {
  return members.some(member => text.startsWith(`${member.id} `)) ? text : text.charAt(0).toUpperCase() + text.slice(1);
}

function alarmNotices(status: StatusDocument): readonly HealthNotice[] {
  return status.alarms.map(alarm => ({
    tone: 'danger',
    title: `${alarm.member} needs a decision`,
    text: alarm.message,
  }));
}

function unprotectedNotice(status: StatusDocument): HealthNotice | null {
  if (status.durability.protected || status.verdict === 'no-primary') return null;
  if (status.durability.mode === 'async') {
    return {
      tone: 'note',
      title: 'Async durability',
      text: 'Commits are acknowledged before a replica has them. A failover may lose the last ones.',
    };
  }
  if (status.members.length === 1) {
    return {
      tone: 'warning',
      title: 'Not protected',
      text: 'There is one member and nothing to fail over to. Add a replica.',
    };
  }
  return {
    tone: 'danger',
    title: 'Writes are not protected',
    text: 'No replica has to hold a commit before it is acknowledged. If the primary is lost now, so are its last writes.',
  };
}

function archiveFailureNotice({ archive }: StatusDocument): HealthNotice | null {
  if (archive?.state !== 'failing') return null;
  return {
    tone: 'warning',
    title: 'The archive fails',
    text: `Nothing reaches it: ${archive.why ?? 'it does not say why'}. The servers keep their WAL for it, but only up to a limit.`,
  };
}

function pausedNotice(status: StatusDocument): HealthNotice | null {
  if (!status.paused) return null;
  return {
    tone: 'warning',
    title: 'Paused',
    text: 'No automatic action is taken: a primary that is lost now is not replaced.',
  };
}

function degradedNotice(status: StatusDocument): HealthNotice | null {
  return status.verdict === 'degraded' ? { tone: 'warning', title: 'Degraded', text: status.summary } : null;
}
