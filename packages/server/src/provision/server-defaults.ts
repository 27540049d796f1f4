// Derives the settings of a member's server that depend on its machine.

import { totalmem } from 'node:os';
import type { AgentOptions } from '@understudy/agent';
import { computeMemoryShare, type MemoryFacts, type Settings } from '@understudy/core/cluster';
import { isLoopback } from '@understudy/core/routing';

export function readMemoryFacts({ memory, host }: Settings, membersOnMachine: number): MemoryFacts {
  // Without a limit, Node.js gives 0, undefined or a huge number, depending on its version and the cgroup's.
  const availableBytes = Math.min(totalmem(), process.constrainedMemory() || Number.POSITIVE_INFINITY);
  return { configuredBytes: memory, availableBytes, membersOnMachine, isLoopback: isLoopback(host) };
}

export function buildServerDefaults(settings: Settings, membersOnMachine: number): AgentOptions['server'] {
  return {
    locale: settings.locale,
    memoryBytes: computeMemoryShare(readMemoryFacts(settings, membersOnMachine)),
    logFormat: settings.postgresLogFormat,
  };
}
