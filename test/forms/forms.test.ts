import { describe, onTestFinished, test } from 'vitest';
import { has } from '../support/requirements.ts';
import { FORM_NAMES } from './form.ts';
import { FormRun } from './run.ts';

describe.each(FORM_NAMES)('the form %s', form => {
  test.runIf(form !== 'machines' || has('root', 'etcd', 'nft', 'ip'))(
    'G18: gives right results during a restart of the primary and a migration, and recovers fully',
    async () => {
      const run = await FormRun.start(form);
      onTestFinished(() => run.close());
      await run.begin();
      await run.perform('primary-restart');
      await run.perform('migration');
    },
  );
});
