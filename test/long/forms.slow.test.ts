import { fileURLToPath } from 'node:url';
import { test } from 'vitest';
import { EVENTS } from '../forms/events.ts';
import { FORM_NAMES } from '../forms/form.ts';
import { expectSuccess, run } from '../support/program.ts';
import { has } from '../support/requirements.ts';

const MAIN = fileURLToPath(new URL('../forms/main.ts', import.meta.url));

const listEvents = (isHostedOnly?: true): string =>
  Object.keys(EVENTS)
    .filter(name => EVENTS[name]!.isHostedOnly === isHostedOnly)
    .join();
const RUNS = [...FORM_NAMES.map(form => [form, listEvents()] as const), ['proxy', listEvents(true)] as const];

test.runIf(has('root', 'etcd', 'nft', 'ip', 'unshare', 'mount', 'micromamba')).each(RUNS)(
  'the form %s recovers from %s',
  async (form, events) => {
    const args = [
      '--import',
      'tsx',
      '--conditions=source',
      MAIN,
      '--minutes',
      '0',
      '--forms',
      form,
      '--events',
      events,
    ];
    expectSuccess(await run(process.execPath, args, { timeoutMs: 590_000 }));
  },
);
