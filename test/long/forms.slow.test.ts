import { fileURLToPath } from 'node:url';
import { test } from 'vitest';
import { FORM_NAMES } from '../forms/form.ts';
import { expectSuccess, run } from '../support/program.ts';
import { has } from '../support/requirements.ts';

const MAIN = fileURLToPath(new URL('../forms/main.ts', import.meta.url));

test.runIf(has('root', 'etcd', 'nft', 'ip', 'unshare', 'mount', 'micromamba')).each(FORM_NAMES)(
  'the form %s recovers from every ordinary event',
  async form => {
    const args = ['--import', 'tsx', '--conditions=source', MAIN, '--minutes', '0', '--forms', form];
    expectSuccess(await run(process.execPath, args, { timeoutMs: 590_000 }));
  },
);
