// Fixed seeds of the cutover test. `npm run check -- cutover` runs others.

import { describe, expect, it } from 'vitest';
import { UNDERSTUDY_BIN } from '../support/cluster.ts';
import { has } from '../support/requirements.ts';
import { runScenario } from './run.ts';
import { generateScenario } from './scenario.ts';

describe.runIf(has('postgresql-15', 'psql'))('the cutover of a copy', () => {
  it.each([
    ['is refused after a rotated password and a restart', 18, { reason: expect.stringContaining('login') }],
    ['is refused after a failover to a replica that lags', 60, { reason: expect.stringContaining('diverged') }],
    ['is refused until a forgotten writer has stopped', 14, { kind: 'cutover' }],
    ['names NOLOGIN although a logical copy has started again since', 351, { kind: 'cutover' }],
  ])('%s', async (_, seed, outcome) => {
    expect(await runScenario(generateScenario(seed), UNDERSTUDY_BIN)).toMatchObject(outcome);
  });
});
