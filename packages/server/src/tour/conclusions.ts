// Chooses the sentences that end each chapter of the tour. Everything that the tour claims about a run is decided here,
// from the measurements alone. The fixed texts in chapter-texts.ts say only what holds for every run.

import type { EventKind } from '@understudy/core/cluster';
import { compareRates, type RoundRates } from './rounds.ts';
import type { AckRecordingWriterResult } from './tracked-writer.ts';

/** A number of reads, and how many of them the replicas answered. */
export interface ReadShare {
  readonly reads: number;
  readonly onReplicas: number;
}

export function concludeReadShare({ reads, onReplicas }: ReadShare): string {
  if (onReplicas === 0) return 'No replica answered a read. `understudy status` gives the reasons.';
  if (onReplicas === reads) return 'The replicas answered all reads.';
  return `The replicas answered ${formatShare(onReplicas, reads)} of the reads, and the primary the rest.`;
}

/** Formats a percentage. Only none and all are shown as 0 % and 100 %. */
export function formatShare(part: number, total: number): string {
  const percent = part === 0 ? 0 : Math.round((part / total) * 100);
  if (percent === 0 && part > 0) return '<1 %';
  return percent === 100 && part < total ? '>99 %' : `${percent} %`;
}

/** `sqlState` is the replica's error code. */
export function concludeRefusedWrite(sqlState: string | undefined): string {
  const cause = sqlState === '25006' ? 'because it is read-only' : 'but not with the usual SQLSTATE 25006';
  return `The replica rejected the INSERT, ${cause}. Through the router, the same statement succeeded.`;
}

/** The baseline is the cluster without the new replica. */
export function concludeAddReplica(writeRates: RoundRates, replica: string, readsOnReplica: number): string {
  const writes = {
    higher: `Writes were faster with ${replica} in every round. They all still ran on the primary, but a commit waits only for the fastest synchronous standbys, so one more can shorten that wait.`,
    lower: `Writes were slower with ${replica} in every round. It takes no write off the primary, and its replay competes for this machine's CPU and disk.`,
    unclear: `The rounds show no consistent difference in writes with ${replica}.`,
  }[compareRates(writeRates)];
  return `${writes} The new replica ${readsOnReplica > 0 ? 'now answers part of the reads' : 'has answered no read yet'}.`;
}

/** `unreplayedBytes` is the WAL that the delayed replica had received but not replayed. */
export function concludeLag(replica: string, unreplayedBytes: number): string {
  return unreplayedBytes > 0
    ? `${replica} had received WAL that it had not replayed yet, so reads there did not see those commits.`
    : `${replica} had replayed all WAL that it had received, so the lag was in sending the WAL.`;
}

export function concludeStaleRead(wasStale: Readonly<Record<'eventual' | 'strong', boolean>>): string {
  const eventual = wasStale.eventual
    ? 'At eventual, a read returned the old title.'
    : 'At eventual, no read reached the lagging replica this time, but any of them could have.';
  const strong = wasStale.strong
    ? 'At strong, the read returned the old title, which must not happen. Please report this.'
    : 'At strong, the read returned the new title.';
  return `${eventual} ${strong}`;
}

/** The experience of one client that wrote during a failover. */
export type WriterOutcome = Omit<AckRecordingWriterResult, 'acknowledged'>;

export interface KillOutcome {
  /** The old primary, followed by the replica that was killed with it, if any. */
  readonly killed: readonly string[];
  readonly newPrimary: string;
  readonly durability: 'quorum' | 'async';
}

export function concludeFailover(kill: KillOutcome, writer: WriterOutcome): string {
  const { errors, reconnects, longestGapMs } = writer;
  const pause = `a pause of ${longestGapMs} ms`;
  const client =
    reconnects > 0
      ? `The client had to reconnect, and saw ${pause}.`
      : errors > 0
        ? `The client kept its connection, and saw ${pause} and ${count(errors, 'error')}.`
        : `The client kept its connection, and saw only ${pause}.`;
  return `${describeNewPrimary(kill)} ${client} ${describeLoss(writer.lost, kill.durability)}`;
}

/** `lost` counts the lost writes of the client with the cluster's durability, and of the asynchronous client. */
export function concludeAsyncLoss(kill: KillOutcome, lost: Readonly<Record<'configured' | 'async', number>>): string {
  const asyncClient =
    lost.async > 0
      ? `The asynchronous client lost ${count(lost.async, 'acknowledged write')}.`
      : 'The asynchronous client lost nothing this time, but nothing guarantees that.';
  const otherClient =
    lost.configured > 0
      ? `The other client lost ${lost.configured}${explainLoss(kill.durability)}`
      : 'The other client lost no write.';
  return `${describeNewPrimary(kill)} ${asyncClient} ${otherClient}`;
}

/** `kinds` are the old primary's events from its replacement until it streamed again. */
export function concludeRejoin(member: string, kinds: readonly EventKind[]): string {
  const saved = kinds.includes('wal-archived') ? ' WAL that only it had was saved first.' : '';
  if (kinds.includes('clone-finished')) return `${member} is a replica again, from a new copy of the primary.${saved}`;
  if (kinds.includes('rewind-finished'))
    return `${member} is a replica again, after a rewind to where the timelines diverged.${saved}`;
  return kinds.includes('following')
    ? `${member} is a replica again. It needed neither a rewind nor a new copy.`
    : `${member} is a replica again. The event log does not say how it rejoined.`;
}

export function concludeRoles(primaryCount: number, replicaCount: number): string {
  return `PostgreSQL reports ${count(primaryCount, 'server')} as primary and ${replicaCount} as standby.`;
}

function describeNewPrimary({ killed, newPrimary }: KillOutcome): string {
  if (newPrimary === killed[0]) return `${newPrimary} was restarted and remained the primary.`;
  return killed.includes(newPrimary) ? `${newPrimary} was restarted and then promoted.` : `${newPrimary} was promoted.`;
}

function describeLoss(lost: number, durability: KillOutcome['durability']): string {
  return lost === 0
    ? 'No acknowledged write was lost.'
    : `It lost ${count(lost, 'acknowledged write')}${explainLoss(durability)}`;
}

function explainLoss(durability: KillOutcome['durability']): string {
  return durability === 'async'
    ? ', because this cluster has durability async.'
    : ', which durability quorum must prevent. Please report this.';
}

function count(n: number, noun: string): string {
  return `${n} ${noun}${n === 1 ? '' : 's'}`;
}
