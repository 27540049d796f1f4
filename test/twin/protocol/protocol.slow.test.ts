import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { TwinServers } from '../servers.ts';
import { formatFailure, ProtocolFuzzer } from './fuzzer.ts';

it('G10: a cluster and a plain server respond identically to 20,000 sequences of protocol messages', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-protocol-'));
  onTestFinished(() => rmSync(directory, { recursive: true, force: true }));
  const servers = await TwinServers.start(directory);
  onTestFinished(() => servers.stop());
  const fuzzer = await ProtocolFuzzer.start(servers.plain, servers.router);
  onTestFinished(() => fuzzer.stop());
  expect((await fuzzer.runSeeds(1, 20_000, 1)).map(formatFailure)).toEqual([]);
}, 900_000);
