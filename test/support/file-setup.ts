// Vitest runs this before each test file. It also undoes what an earlier file in the same process has left.

import { vi } from 'vitest';
import { releasePorts } from './free-port.ts';
import { restrictPath } from './requirements.ts';

vi.useRealTimers();
vi.unstubAllEnvs();
releasePorts();
restrictPath();
