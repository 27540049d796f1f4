import { execFileSync, spawnSync } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import { describe, expect, it } from 'vitest';

const MODEL = fileURLToPath(new URL('./failover-model.mjs', import.meta.url));

describe('the exhaustive model of the protocol', () => {
  it('loses no acknowledged write in any state of two terms', () => {
    expect(execFileSync(process.execPath, [MODEL, 'terms=2'], { encoding: 'utf8' })).toMatch(
      /^complete: no violation in \d+ states/,
    );
  });

  it('finds a primary with the data from before a restore when that data may vote', () => {
    const options = ['terms=3', 'entries=0', 'restore=1', 'lossy=1', 'oldvotes=1'];
    expect(spawnSync(process.execPath, [MODEL, ...options], { encoding: 'utf8' }).stdout).toMatch(
      /^VIOLATION: .* from before the restore/,
    );
  });

  it('finds a lost write when the election quorum is disabled', () => {
    const { status, stdout } = spawnSync(process.execPath, [MODEL, 'terms=2', 'recruit=1'], { encoding: 'utf8' });
    expect([status, stdout]).toEqual([1, expect.stringMatching(/^VIOLATION: /)]);
  });
});
