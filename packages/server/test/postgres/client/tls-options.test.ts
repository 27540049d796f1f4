import { execFileSync } from 'node:child_process';
import { rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { loadTlsOptions } from '../../../../postgres/src/client/tls-options.ts';
import { testDirectory } from '../../../../store/test/fixture.ts';

test('uses the previous certificate while a read hangs, and the new one afterwards', async () => {
  const rootCert = join(testDirectory(), 'ca.crt');
  const load = () => loadTlsOptions({ mode: 'verify-full', rootCert, cert: null, key: null });
  await expect(load()).rejects.toThrow('ENOENT');
  await writeFile(rootCert, 'old');
  expect(await load()).toMatchObject({ ca: 'old' });
  await rm(rootCert);
  // Reading a named pipe hangs until somebody writes. One read for each call would use up the thread pool.
  execFileSync('mkfifo', [rootCert]);
  for (let i = 0; i < 20; i++) expect(await load()).toMatchObject({ ca: 'old' });
  await writeFile(rootCert, 'new');
  await rm(rootCert);
  await writeFile(rootCert, 'new');
  await expect.poll(load, { timeout: 20_000 }).toMatchObject({ ca: 'new' });
});
