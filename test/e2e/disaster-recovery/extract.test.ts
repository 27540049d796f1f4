import { describe } from 'vitest';
import { DEBIAN_BIN, has } from '../../support/requirements.ts';
import { defineExtractTests } from './extract-suite.ts';

describe.runIf(has('postgresql-15'))('backup extract on PostgreSQL 15', () => {
  defineExtractTests(async () => DEBIAN_BIN, true);
});
