import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import {
  assertUsableCertificate,
  describeExpiry,
  installTlsFiles,
  parseCertificates,
  tlsFilePaths,
} from '@understudy/postgres/client';
import { expect, test } from 'vitest';
import { loadTlsOptions } from '../../../postgres/src/client/tls-options.ts';
import { testDirectory } from '../../../store/test/fixture.ts';
import {
  createCertificateAuthority,
  getSubjectAltNames,
  issueMachineCertificate,
} from '../../src/certificates/authority.ts';
import { readTlsFiles } from '../../src/settings/service.ts';
import { renewCertificateIfDue } from '../../src/supervisor/certificate-renewal.ts';

const onDay = (day: number): number => Date.now() + day * 86_400_000;

async function createFiles() {
  const directory = testDirectory();
  const files = tlsFilePaths(directory);
  const authority = await createCertificateAuthority('main', onDay(0));
  const contents = { ca: authority.cert, ...(await issueMachineCertificate(authority, '10.0.0.1', onDay(0))) };
  for (const kind of ['ca', 'cert', 'key'] as const) await writeFile(files[kind], contents[kind]);
  return { directory, files, authority, contents };
}

test("a certificate is renewed ahead of its alarm, but only with the authority's key", async () => {
  const { directory, files, authority, contents } = await createFiles();
  expect(describeExpiry(contents, onDay(360))).toBeNull();
  expect(describeExpiry(contents, onDay(370))).toContain('10.0.0.1');
  expect(await renewCertificateIfDue(files, onDay(320))).toBe(false);
  await writeFile(join(directory, 'ca.key'), contents.key);
  await expect(renewCertificateIfDue(files, onDay(320))).rejects.toThrow('did not issue');
  await writeFile(join(directory, 'ca.key'), authority.key);
  expect(await renewCertificateIfDue(files, onDay(300))).toBe(false);
  expect(await readTlsFiles(files)).toEqual(contents);
  expect(await renewCertificateIfDue(files, onDay(320))).toBe(true);
  const renewed = await readTlsFiles(files);
  expect(Date.parse(parseCertificates(renewed.cert)[0]!.validFrom)).toBeLessThan(onDay(0));
  expect(describeExpiry(renewed, onDay(680))).toBeNull();
  expect(getSubjectAltNames(renewed.cert)).toEqual(getSubjectAltNames(contents.cert));
  await renewCertificateIfDue(files, onDay(3640));
  expect(describeExpiry(await readTlsFiles(files), onDay(3640))).toContain('cluster main');
});

test.each(['ca', 'cert', 'key'] as const)('an empty, cut or foreign %s never replaces a working one', async kind => {
  const [{ directory, files, contents }, foreign] = [await createFiles(), await createFiles()];
  const installed = join(directory, 'installed');
  await installTlsFiles(null, files, installed);
  await loadTlsOptions(files);
  for (const text of ['', contents[kind].slice(0, 100), foreign.contents[kind]]) {
    await writeFile(files[kind], text);
    await expect(readTlsFiles(files)).rejects.toThrow();
    await expect(installTlsFiles(null, files, installed)).rejects.toThrow();
    expect(await readTlsFiles(tlsFilePaths(installed))).toEqual(contents);
    expect(await loadTlsOptions(files)).toMatchObject(contents);
  }
});

test("a foreign certificate is refused even if its file also holds the authority's", async () => {
  const [
    {
      contents: { ca },
    },
    { contents: foreign },
  ] = [await createFiles(), await createFiles()];
  expect(() => assertUsableCertificate({ ...foreign, ca, cert: foreign.cert + ca })).toThrow('trusted authority');
});
