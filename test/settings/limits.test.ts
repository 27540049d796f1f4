import { expect, test } from 'vitest';
import { SETTINGS_TABLE } from '../../packages/core/src/cluster/settings-table.ts';
import { useRelaxedTimeouts } from '../support/relaxed-timeouts.ts';
import { type LimitCase, listLimitCases } from './limits.ts';
import { isFailure, runLimitCases } from './run.ts';

const CASES = listLimitCases(SETTINGS_TABLE);
const isZeroTimeout = ({ key, value, needsStart }: LimitCase): boolean =>
  key.startsWith('proxy.') && key.endsWith('Ms') && value === 0 && !needsStart;

async function listFailures(cases: readonly LimitCase[]): Promise<readonly string[]> {
  const failures: string[] = [];
  for await (const [{ key, text }, outcome] of runLimitCases(cases))
    if (isFailure(outcome)) failures.push(`${key} ${text}: ${outcome}`);
  return failures;
}

// These come first, because the relaxed timeouts would override their files.
test.each(CASES.filter(({ needsStart }) => needsStart))(
  'G19: $key $text works through a switchover and a failover, or is refused',
  { tags: 'slow' },
  async limit => expect(await listFailures([limit])).toEqual([]),
);

test('G19: each timeout of the router works with 0, or refuses it', async () => {
  useRelaxedTimeouts();
  expect(await listFailures(CASES.filter(isZeroTimeout))).toEqual([]);
});

test('G19: each other timing and limit works at both ends of its range, or refuses them', {
  tags: 'slow',
}, async () => {
  useRelaxedTimeouts();
  expect(await listFailures(CASES.filter(each => !each.needsStart && !isZeroTimeout(each)))).toEqual([]);
});
