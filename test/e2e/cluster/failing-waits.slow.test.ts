// A command that waits for a member prints why the member fails, and ends when the retries do not help.

import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';

it('`replica add` and what follows it end with the cause if no copy works', async () => {
  const cluster = await TestCluster.start({ replicas: 0 });
  onTestFinished(() => cluster.destroy());
  cluster.commandTimeoutMs = 60_000;
  const unreadable = join(cluster.memberDirectory('n1'), 'data', 'private.bak');
  writeFileSync(unreadable, '', { mode: 0 });
  for (const command of ['replica add', 'replica rebuild n2 --yes', 'cluster restart --all --yes']) {
    const { code, stderr } = await cluster.command(...command.split(' '));
    expect(code, stderr).toBe(1);
    expect(stderr).toMatch(/Last error on n2: .*private\.bak.*did not finish.*private\.bak/s);
    expect(stderr).not.toMatch(/`[^`]*replica (add|rebuild)/);
  }
  rmSync(unreadable);
  await cluster.waitUntilHealthy();
});
