import type { Settings } from '@understudy/core/cluster';
import { parseSettings } from '@understudy/core/schemas';
import { describe, expect, it } from 'vitest';
import { describeSettingsChange } from '../../src/settings/changes.ts';

function settings(values: object): Settings {
  const parsed = parseSettings(values);
  if (!parsed.ok) throw new Error(JSON.stringify(parsed.issues));
  return parsed.settings;
}

describe('changed settings', () => {
  const describeDiff = (before: object, after: object): string | null =>
    describeSettingsChange(settings(before), settings(after));

  it('are not reported if nothing differs', () => {
    expect(describeDiff({ proxy: { poolSize: 50 }, routing: { allowFunctions: [] } }, {})).toBeNull();
  });

  it("apply immediately if they are the router's", () => {
    expect(
      describeDiff(
        {},
        { proxy: { poolSize: 9 }, consistency: 'session', routing: { denyFunctions: ['f'] }, tls: { mode: 'require' } },
      ),
    ).toBe('The router applies the change of consistency, routing.denyFunctions, tls.mode, proxy.poolSize now.');
  });

  it('need a restart otherwise, as does the number of workers', () => {
    expect(
      describeDiff({}, { port: 6000, proxy: { workers: 2, lanes: 'off' }, failover: { leaseMs: 9999 } }),
    ).toContain(
      'The router applies the change of proxy.lanes now. The change of port, proxy.workers, failover.leaseMs waits for the next start of Understudy: `understudy down`',
    );
  });
});
