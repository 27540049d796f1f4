// The history of a timeline that a point-in-time recovery has started.

import { expect, it } from 'vitest';
import { parseTimelineHistory, withoutUnreachedTimelines } from '../../src/formats/timeline-files.ts';

it.each([
  ['on its target timeline', '1 0/10\n2 0/20', '1 0/10\n2 0/20'],
  ['where its target timeline begins', '1 0/10\n2 0/10', '1 0/10\n2 0/10'],
  ['on the parent', '1 0/10\n2 0/8', '1 0/8'],
  ['on an earlier ancestor', '1 0/10\n12 0/20\n13 0/30\n14 0/18', '1 0/10\n12 0/18'],
])('a recovery that stopped %s', (_name, written, expected) => {
  expect(withoutUnreachedTimelines(parseTimelineHistory(written))).toEqual(parseTimelineHistory(expected));
});
