import { chmodSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fenceServer } from '@understudy/postgres/instance';
import pg from 'pg';
import { it, onTestFinished } from 'vitest';
import { parse, stringify } from 'yaml';
import { EtcdCluster } from '../../support/etcd-fixture.ts';
import { MemberServiceFactory } from '../../support/member-services.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

it.runIf(has('etcd'))(
  "a member applies changes of its application's password, extensions and access rules",
  async () => {
    const directory = mkdtempSync(join(tmpdir(), 'understudy-application-'));
    chmodSync(directory, 0o755);
    const etcd = await EtcdCluster.start(1);
    const services = await MemberServiceFactory.create(directory, etcd.endpoints, { provider: 'embedded' }, 'postgres');
    const application = { user: 'app', database: 'app', passwordFile: join(directory, 'password') };
    writeFileSync(application.passwordFile, 'first');
    const member = await services.write('n1', null, { application: { ...application, extensions: ['pg_trgm'] } });
    onTestFinished(async () => {
      await member.stop();
      await fenceServer(member.data, 60_000);
      await etcd.stop();
      rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
    });
    const configure = (change: object): void =>
      writeFileSync(member.file, stringify({ ...parse(readFileSync(member.file, 'utf8')), ...change }));
    const restartWith = async (change: object): Promise<void> => {
      await member.stop();
      configure(change);
      member.start();
    };
    const awaitOutcome = (password: string, sql: string, expected = 'done'): Promise<true> =>
      until(`${sql} with the password ${password} is ${expected}`, async () => {
        const client = new pg.Client({ ...application, host: '127.0.0.1', port: member.port, password });
        const outcome = await client
          .on('error', () => undefined)
          .connect()
          .then(() => client.query(sql))
          .then(
            () => 'done',
            ({ code }) => code,
          );
        await client.end();
        return outcome === expected || null;
      });

    member.start();
    await awaitOutcome('first', "SELECT similarity('a', 'b')");
    writeFileSync(application.passwordFile, "it's new\n");
    configure({ application: { ...application, extensions: ['pg_trgm', 'citext'] } });
    await awaitOutcome("it's new", "SELECT 'a'::citext");
    await awaitOutcome('first', 'SELECT', '28P01');

    await awaitOutcome("it's new", "ALTER ROLE app PASSWORD 'own'");
    await restartWith({ accessRules: 'host all postgres all scram-sha-256' });
    await awaitOutcome('own', 'SELECT', '28000');
    // The extension shows that the member has looked at its file again, and has left the role's own password.
    await restartWith({ accessRules: false, application: { ...application, extensions: ['hstore'] } });
    await awaitOutcome('own', "SELECT ''::hstore");
  },
);
