import { it } from 'vitest';
import { expectNoViolation } from './sweep.ts';

it('10,000 clusters under random faults violate no invariant', async () => {
  await Promise.all([expectNoViolation(1, 5000), expectNoViolation(5001, 5000)]);
});
