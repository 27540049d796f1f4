import { join } from 'node:path';
import { testDamagedArchives } from './damage-cases.ts';

testDamagedArchives((name, { directory }) => join(directory, name), 'first');
