import { choosePostgresOsAccount } from '@understudy/os';
import { ensureCondaBinaries } from '@understudy/postgres/install';
import { describe } from 'vitest';
import { has } from '../../support/requirements.ts';
import { defineExtractTests } from './extract-suite.ts';

describe.runIf(has('micromamba'))('backup extract on PostgreSQL 18', () => {
  defineExtractTests(async () => ensureCondaBinaries(18, await choosePostgresOsAccount()), false);
});
