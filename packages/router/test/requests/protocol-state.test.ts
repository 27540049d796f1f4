import { expect, it } from 'vitest';
import {
  decideProtocolStep,
  type MessageClass,
  type ProtocolFacts,
  type ProtocolState,
} from '../../src/requests/protocol-state.ts';

type Facts = { readonly [K in keyof ProtocolFacts]?: ReturnType<ProtocolFacts[K]> };

it.each<[ProtocolState, MessageClass, Facts, string]>([
  // Ordinary requests
  ['idle', 'statement', {}, 'add open'],
  ['open', 'statement', {}, 'add open'],
  ['open', 'portal', {}, 'add open'],
  ['open', 'sync', { isFull: true, isLoneBegin: true }, 'add idle'],
  ['idle', 'query', { standing: 'pending' }, 'add idle'],
  ['open', 'statement', { isFull: true }, 'queue flushed'],
  // BEGIN
  ['open', 'statement', { isLoneBegin: true }, 'end-part after-part'],
  ['open', 'query', { isLoneBegin: true }, 'end-part after-part'],
  ['open', 'flush', { isLoneBegin: true }, 'end-part after-part'],
  ['open', 'portal', { isLoneBegin: true }, 'add open'],
  // Flush
  ['idle', 'flush', {}, 'drop idle'],
  ['after-part', 'flush', {}, 'drop after-part'],
  ['open', 'flush', { onlyPrepares: true }, 'end-part after-part'],
  ['open', 'flush', { standing: 'failed-by-router', executesNothing: true }, 'end-part after-part'],
  ['open', 'flush', { standing: 'failed-by-router' }, 'queue flushed'],
  ['open', 'flush', { allowsSync: true }, 'queue flushed'],
  ['open', 'flush', { standing: 'pending' }, 'wait open'],
  ['open', 'flush', { standing: 'T' }, 'queue flushed'],
  ['open', 'flush', { standing: 'T', allowsSync: true }, 'end-part after-part'],
  ['flushed', 'flush', { standing: 'T', allowsSync: true }, 'end-part after-part'],
  ['flushed', 'flush', { standing: 'other', allowsSync: true }, 'drop flushed'],
  ['flushed', 'portal', { outcome: 'queued', leavesReplica: true }, 'add flushed'],
  ['flushed', 'statement', { outcome: 'queued' }, 'wait flushed'],
  ['flushed', 'statement', {}, 'add flushed'],
  ['flushed', 'statement', { leavesReplica: true }, 'end-part after-part'],
  // After an error, everything up to the Sync is skipped.
  ['open', 'query', {}, 'queue-for-primary flushed'],
  ['open', 'query', { standing: 'T', allowsSync: true }, 'end-part after-part'],
  ['flushed', 'query', {}, 'wait flushed'],
  ['flushed', 'query', { outcome: 'done' }, 'add idle'],
  ['flushed', 'query', { outcome: 'failed' }, 'drop skipping'],
  ['after-part', 'portal', {}, 'wait after-part'],
  ['after-part', 'query', { outcome: 'done' }, 'none idle'],
  ['after-part', 'query', { outcome: 'failed' }, 'drop skipping'],
  ['after-part', 'sync', {}, 'add idle'],
  ['skipping', 'query-copy', {}, 'drop skipping'],
  ['skipping', 'sync', {}, 'add idle'],
  // Query strings
  ['idle', 'query-parts', { standing: 'pending' }, 'wait idle'],
  ['idle', 'query-parts', { standing: 'T' }, 'add-parts idle'],
  ['idle', 'query-parts', {}, 'add idle'],
  ['idle', 'begin-and-query-parts', {}, 'add-parts idle'],
  ['idle', 'begin-and-query-parts', { standing: 'T' }, 'add idle'],
  ['flushed', 'begin-and-query-parts', { outcome: 'done' }, 'add idle'],
  // COPY FROM STDIN
  ['idle', 'query-copy', {}, 'add query-copy'],
  ['open', 'execute-copy', {}, 'add execute-copy'],
  ['execute-copy', 'sync', {}, 'wait execute-copy'],
  ['query-copy', 'copy-data', { outcome: 'queued' }, 'wait query-copy'],
  ['execute-copy', 'sync', { outcome: 'copying' }, 'drop execute-copy'],
  ['execute-copy', 'flush', { outcome: 'copying' }, 'drop execute-copy'],
  ['execute-copy', 'sync', { outcome: 'failed' }, 'none flushed'],
  ['execute-copy', 'copy-data', { outcome: 'copying' }, 'forward execute-copy'],
  ['execute-copy', 'copy-end', { outcome: 'copying' }, 'forward flushed'],
  ['query-copy', 'copy-end', { outcome: 'copying' }, 'forward query-copy'],
  ['query-copy', 'copy-data', { outcome: 'done' }, 'none idle'],
  ['idle', 'copy-data', {}, 'drop idle'],
  ['flushed', 'copy-end', {}, 'drop flushed'],
])('in state %s, %s with %j: %s', (state, message, facts, expected) => {
  const step = decideProtocolStep(state, message, {
    isLoneBegin: () => facts.isLoneBegin ?? false,
    onlyPrepares: () => facts.onlyPrepares ?? false,
    executesNothing: () => facts.executesNothing ?? false,
    isFull: () => facts.isFull ?? false,
    allowsSync: () => facts.allowsSync ?? false,
    leavesReplica: () => facts.leavesReplica ?? false,
    outcome: () => facts.outcome ?? 'running',
    standing: () => facts.standing ?? 'I',
  });
  expect(step.join(' ')).toBe(expected);
});
