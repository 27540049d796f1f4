import { mkdtempSync, readFileSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { describe, expect, it, onTestFinished } from 'vitest';
import { MACHINE_FAULTS } from './faults.ts';
import { LoopDisk } from './loop-disk.ts';
import { runChaos } from './run.ts';
import { ServiceCluster } from './service-cluster.ts';

describe.runIf(ServiceCluster.isSupported())('faults of machines', () => {
  it('a power cut loses what was not synced, and keeps the rest', async () => {
    const disk = new LoopDisk(join(mkdtempSync(join(tmpdir(), 'disk-')), 'disk'));
    await disk.create();
    onTestFinished(() => disk.unmount());
    const file = join(disk.path, 'file');
    writeFileSync(file, 'old', { flush: true });
    writeFileSync(file, 'new', { flag: 'r+' });
    await disk.cutPower();
    await disk.unmount();
    await disk.mount();
    expect(readFileSync(file, 'utf8')).toBe('old');
  });

  it('G2, G14, G15: cost no write and no copy, and the status agrees with the clients', async () => {
    const only = MACHINE_FAULTS;
    const report = await runChaos({
      seed: 1,
      durationMs: Infinity,
      maxFaults: only.length,
      replicas: 2,
      scope: 'machines',
      only,
    });
    expect([...Object.values(report.verdict).flat(), ...report.unexpectedErrors]).toEqual([]);
    expect(report.faults).toHaveLength(only.length);
  });
});
