import { describe, expect, it } from 'vitest';
import { useRelaxedTimeouts } from '../support/relaxed-timeouts.ts';
import { FRONTENDS } from './frontends.ts';
import { runConsistency } from './run.ts';

describe('a cluster with a delayed replica', () => {
  useRelaxedTimeouts();

  it('upholds each consistency level through every frontend during pauses, conflicts, a switchover and two failovers', async () => {
    const report = await runConsistency({ seed: 1, durationMs: 9_000, replicas: 2, frontends: FRONTENDS });
    expect(report.disturbances).toMatchObject({ 'kill-primary': 2, switchover: 1 });
    for (const frontend of FRONTENDS) {
      const { unexpectedErrors, broken, missing } = report.frontends[frontend]!;
      expect({ frontend, unexpectedErrors, broken, missing }).toEqual({
        frontend,
        unexpectedErrors: [],
        broken: [],
        missing: [],
      });
    }
    // The checker must have seen stale reads where they are allowed. Otherwise the absence of violations would prove
    // nothing.
    for (const frontend of ['proxy', 'client'] as const) {
      const { levels } = report.frontends[frontend]!;
      expect(levels.eventual.stale, frontend).toBeGreaterThan(0);
      for (const level of ['strong', 'transaction', 'session', 'token', 'bounded'] as const)
        expect(levels[level].reads, `${frontend} ${level}`).toBeGreaterThan(0);
    }
    expect(report.frontends.processes!.levels.token.stale).toBeGreaterThan(0);
  }, 400_000);
});
