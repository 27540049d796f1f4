// Shared test helpers: temporary directories, a sample cluster state, member reports and in-process links.

import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { MessageChannel, type MessagePort } from 'node:worker_threads';
import type { ClusterState, MemberReport } from '@understudy/core/cluster';
import { onTestFinished } from 'vitest';
import { createInitialState, createMemberSpec } from '../../server/src/cluster-dir/members.ts';
import { flushLogs } from '../../server/src/log/background-writer.ts';
import type { IpcLink } from '../src/link.ts';

/** Creates a temporary directory that is removed when the test ends. */
export function testDirectory(): string {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-test-'));
  onTestFinished(async () => {
    await flushLogs();
    rmSync(directory, { recursive: true, force: true });
  });
  return directory;
}

export function threeMembers(): ClusterState {
  const members = ['n1', 'n2', 'n3'].map((id, i) => createMemberSpec(id, '127.0.0.1', 5433 + i));
  return createInitialState('main', members, {
    mode: 'quorum',
    acks: 1,
    whenAlone: 'continue',
    acksFrom: 'any-zone',
    maxLossBytes: 0,
  });
}

export function makeReport(id: string, change: Partial<MemberReport> = {}): MemberReport {
  return {
    id,
    sequence: 1,
    promisedTerm: 1,
    systemId: '42',
    server: { kind: 'stopped', cleanShutdown: true, timeline: 1, checkpointLsn: 0x1_00000028n, crashed: false },
    operation: null,
    postmasterPid: null,
    serverVersion: null,
    openTerm: null,
    alarms: [],
    ...change,
  };
}

/**
 * Returns both ends of a MessageChannel, which clones messages in the same way as the IPC channel between processes.
 */
export function createLinkPair(): readonly [IpcLink, IpcLink] & { close(): void } {
  const { port1, port2 } = new MessageChannel();
  const close = (): void => port1.close();
  onTestFinished(close);
  return Object.assign([toLink(port1), toLink(port2)] as const, { close });
}

function toLink(port: MessagePort): IpcLink {
  return {
    send: (message, onSent) => {
      port.postMessage(message);
      if (onSent) setImmediate(onSent);
    },
    onMessage: listener => port.on('message', listener),
    onClose: listener => port.once('close', listener),
  };
}
