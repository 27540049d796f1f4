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
    ['is refused if the copy restarts after such a failover', 7029, { reason: expect.stringContaining('diverged') }],
    ['is refused until a forgotten writer has stopped', 14, { kind: 'cutover' }],
    ['names NOLOGIN although a logical copy was killed since', 351, { kind: 'cutover' }],
    ['names the last unlogged table if the link breaks during its copy', 8, { kind: 'cutover' }],
    ['continues after a crash while a physical copy loads unlogged data', 630, { kind: 'cutover' }],
    ['continues without a source that is switched off after the decision', 162, { kind: 'cutover' }],
    ['continues after a crash of a logical copy before the decision', 227, { kind: 'cutover' }],
    ['continues after a crash of a logical copy after the decision', 584, { kind: 'cutover' }],
  ])('%s', async (_, seed, outcome) => {
    expect(await runScenario(generateScenario(seed), UNDERSTUDY_BIN)).toMatchObject(outcome);
  });
});
