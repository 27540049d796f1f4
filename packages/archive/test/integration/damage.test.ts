import { join } from 'node:path';
import { byTier } from '../../../../test/support/tier.ts';
import { testDamagedArchives } from './damage-cases.ts';

testDamagedArchives((name, { directory }) => join(directory, name), byTier({ quick: 'first', full: 'all' }));
