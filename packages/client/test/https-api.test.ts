import { afterAll, beforeAll, expect, test } from 'vitest';
import { HttpsApiFixture } from '../../../test/support/https-api.ts';
import { resolveClientConfig, type TopologySourceConfig } from '../src/config.ts';
import { ApiTopologySource } from '../src/topology/api-source.ts';
import { getJson } from '../src/topology/http.ts';

let api: HttpsApiFixture;

beforeAll(async () => {
  api = await HttpsApiFixture.start();
});
afterAll(() => api.close());

function sourceOf(connectionString: string): Extract<TopologySourceConfig, { kind: 'understudy' }> {
  const { source } = resolveClientConfig({ connectionString });
  if (source.kind !== 'understudy') throw new Error(source.kind);
  return source;
}

const url = (scheme: string, trust = ''): string => `${scheme}://app:secret@127.0.0.1:${api.server.port}/shop${trust}`;

test('follows an HTTPS API using the CA that is configured for the servers', async () => {
  const { apis, transport } = sourceOf(url('understudy+https', `?sslmode=verify-full&sslrootcert=${api.files.ca}`));
  expect(apis).toEqual([{ host: '127.0.0.1', port: api.server.port }]);
  const feed = new ApiTopologySource(apis, transport);
  await feed.start();
  expect(feed.current()).toEqual(api.cluster.currentTopology);
  feed.stop();
});

test('rejects an API with an untrusted certificate', async () => {
  const { apis, transport } = sourceOf(url('understudy+https'));
  expect(transport).toEqual({ kind: 'https', ca: null });
  await expect(getJson(apis[0]!, '/topology', 20_000, transport)).rejects.toThrow(/certificate/);
});

test('the understudy:// scheme uses plain HTTP regardless of the TLS options for the servers', () => {
  expect(sourceOf(url('understudy', `?sslmode=verify-full&sslrootcert=${api.files.ca}`)).transport).toEqual({
    kind: 'http',
  });
});
