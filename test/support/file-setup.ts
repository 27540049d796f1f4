// Vitest runs this before each test file.

import { restrictPath } from './requirements.ts';

restrictPath();
