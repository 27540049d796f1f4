import { appendFileSync } from 'node:fs';
import { join } from 'node:path';
import { selectSettingsOfCopy } from '@understudy/core/import';
import { readServerWideSettings } from '@understudy/postgres/external';
import { expect, it, onTestFinished } from 'vitest';
import { has } from '../../support/requirements.ts';
import { PASSWORD, UnmanagedCluster } from '../../support/unmanaged-cluster.ts';

it.runIf(has('postgresql-15'))("a copy gets the settings of its source's command line and files", async () => {
  const unmanaged = await UnmanagedCluster.prepare();
  const server = await unmanaged.primary('old');
  onTestFinished(() => {
    unmanaged.stop(server);
    unmanaged.remove();
  });
  await unmanaged.asSuperuser(server, client => client.query('alter role app superuser'));
  unmanaged.stop(server);
  appendFileSync(join(server.config, 'postgresql.conf'), "timezone = 'Europe/Oslo'\nbytea_output = escape\n");
  unmanaged.start(server, '-c timezone=Asia/Tokyo -c app.tenant=a');
  const endpoint = { host: '127.0.0.1', port: server.port, user: 'app', password: PASSWORD, database: 'shop' };
  expect(selectSettingsOfCopy(await readServerWideSettings(endpoint))).toMatchObject({
    timezone: 'Asia/Tokyo',
    'app.tenant': 'a',
    bytea_output: 'escape',
  });
});
