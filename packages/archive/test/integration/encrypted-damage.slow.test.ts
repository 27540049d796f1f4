import { join } from 'node:path';
import { createKey } from '../key-file.ts';
import { testDamagedArchives } from './damage-cases.ts';

testDamagedArchives((name, { directory }) => join(directory, name), 'all', await createKey());
