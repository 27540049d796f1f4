import { expect, test } from 'vitest';
import { createAlarmReporter } from '../../../src/supervisor/processes/alarm-reporter.ts';

test('an alarm has an event for each cause and one for its end, separately for each member', () => {
  const events: string[] = [];
  const report = createAlarmReporter(({ kind, member }) => events.push(`${kind} ${member}`));
  report('agent-failing', 'n1', null);
  for (const why of ['a', 'a', 'b']) report('agent-failing', 'n1', { why });
  report('agent-failing', 'n2', { why: 'b' });
  report('agent-failing', 'n1', null);
  report('agent-failing', 'n1', null);
  expect(events).toEqual(['alarm n1', 'alarm n1', 'alarm n2', 'alarm-cleared n1']);
});
