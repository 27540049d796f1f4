// Each timing and limit must work at both ends of its range and at 0, or be refused.
//
//     npm run check -- settings [--only PATTERN] [--against CHECKOUT]

import { join, resolve } from 'node:path';
import { fileURLToPath } from 'node:url';
import { parseArgs } from 'node:util';
import { listLimitCases } from './limits.ts';
import { isFailure, runLimitCases } from './run.ts';

const { values } = parseArgs({ options: { only: { type: 'string', default: '' }, against: { type: 'string' } } });
const checkout = resolve(values.against ?? fileURLToPath(new URL('../..', import.meta.url)));
const { SETTINGS_TABLE } = await import(join(checkout, 'packages/core/src/cluster/settings-table.ts'));
const cases = listLimitCases(SETTINGS_TABLE).filter(({ key, text }) => `${key} ${text}`.match(values.only));

let failures = 0;
for await (const [{ key, text }, outcome] of runLimitCases(
  cases,
  join(checkout, 'packages/server/bin/understudy.mjs'),
)) {
  failures += Number(isFailure(outcome));
  console.log(`${isFailure(outcome) ? 'WRONG' : 'ok   '} ${key} ${text}: ${outcome.slice(0, 400)}`);
}
console.log(`${failures} of ${cases.length} cases are wrong.`);
if (failures > 0) process.exitCode = 1;
