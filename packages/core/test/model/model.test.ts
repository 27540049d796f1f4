import { execFileSync, spawnSync } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import { describe, expect, it } from 'vitest';
import { byTier } from '../../../../test/support/tier.ts';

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

  it.each(byTier({ quick: ['terms=2 entries=1'], full: ['terms=2 entries=2', 'terms=3 entries=1'] }))(
    'finds no stale quorum read in any state with %s',
    size => {
      const options = [...size.split(' '), 'reader=1', 'trace=0'];
      expect(execFileSync(process.execPath, [MODEL, ...options], { encoding: 'utf8' })).toMatch(/^complete: /);
    },
    300_000,
  );

  it.each(['cached-rule', 'members-first', 'one-replica', 'no-promotion'])(
    'finds a stale quorum read with the shortcut %s',
    name => {
      const options = ['terms=2', 'entries=1', `reader=${name}`];
      expect(spawnSync(process.execPath, [MODEL, ...options], { encoding: 'utf8' }).stdout).toMatch(
        /^VIOLATION: a read misses/,
      );
    },
  );

  it.each(byTier({ quick: ['terms=2'], full: ['terms=3'] }))(
    'finds no read from a replaced primary in any state with %s',
    terms => {
      const options = [terms, 'entries=1', 'views=1', 'trace=0'];
      expect(execFileSync(process.execPath, [MODEL, ...options], { encoding: 'utf8' })).toMatch(/^complete: /);
    },
    300_000,
  );

  it.each(['no-wait', 'from-proposal'])('finds a read from a replaced primary with the shortcut %s', name => {
    const options = ['terms=2', 'entries=1', `views=${name}`];
    expect(spawnSync(process.execPath, [MODEL, ...options], { encoding: 'utf8' }).stdout).toMatch(
      /^VIOLATION: a read from the replaced primary/,
    );
  });
});
