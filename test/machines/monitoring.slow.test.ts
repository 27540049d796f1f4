import { type ChildProcess, spawn } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, onTestFailed, test } from 'vitest';
import { parse, stringify } from 'yaml';
import { primaryOf } from '../support/cluster.ts';
import { freePort } from '../support/free-port.ts';
import { has } from '../support/requirements.ts';
import { until } from '../support/wait.ts';
import { Machines } from './machines.ts';

const readDocs = (file: string): string =>
  readFileSync(new URL(`../../docs/monitoring/${file}`, import.meta.url), 'utf8');

describe.runIf(has('root', 'etcd', 'nft', 'ip', 'prometheus'))('monitoring three members and two proxies', () => {
  let machines: Machines;
  let prometheus: ChildProcess;
  let api: string;

  async function query(expression: string): Promise<readonly { metric: object; value: [number, string] }[]> {
    const response = await fetch(`${api}/query?query=${encodeURIComponent(expression)}`);
    return ((await response.json()) as { data: { result: [] } }).data.result;
  }
  const whenTrue = (expression: string) =>
    until(expression, async () => (await query(expression).catch(() => [])).length);

  /** Waits until exactly these alarms are raised, and returns the summary. */
  async function whenAlarms(...expected: string[]): Promise<string> {
    const { verdict, summary } = await machines.whenStatus(
      `the alarms ${expected}`,
      ({ alarms }) => alarms.map(({ code, member }) => `${code} ${member}`).join() === expected.join(),
      undefined,
      [0],
    );
    expect(verdict).toBe('degraded');
    return summary;
  }

  beforeAll(async () => {
    machines = await Machines.start({ UNDERSTUDY_FAILOVER_HANG_TIMEOUT_MS: '20000' });
    const cwd = machines.network.directory;
    const config = parse(readDocs('prometheus.yaml'));
    [machines.members.map(host => `${host}:8008`), machines.proxies.map(host => `${host}:8018`)].forEach((targets, i) =>
      Object.assign(config.scrape_configs[i], {
        scheme: 'https',
        tls_config: { ca_file: 'ca.crt' },
        static_configs: [{ targets }],
      }),
    );
    writeFileSync(join(cwd, 'prometheus.yaml'), stringify(config));
    writeFileSync(join(cwd, 'alerts.yaml'), readDocs('alerts.yaml'));
    writeFileSync(join(cwd, 'ca.crt'), machines.authority);
    const address = `127.0.0.1:${await freePort()}`;
    api = `http://${address}/api/v1`;
    const flags = ['--config.file=prometheus.yaml', '--storage.tsdb.path=tsdb', `--web.listen-address=${address}`];
    prometheus = spawn('prometheus', flags, { cwd, stdio: 'ignore' });
    await whenTrue('sum(up) == 5 and count(understudy_router_workers) == 2');
  }, 400_000);
  afterAll(async () => {
    prometheus?.kill('SIGKILL');
    await machines?.stop();
  });

  test('the dashboard counts 100 writes as 100, and a restart of a proxy is no fault', async () => {
    for (const proxy of [0, 1] as const) {
      const client = new pg.Client(machines.url(proxy));
      await client.connect();
      await client.query(`create table t${proxy} ()`);
      for (let i = 1; i < 50; i++) await client.query(`insert into t${proxy} default values`);
      await client.end();
    }
    // A rate is an estimate, so the panel's query runs on the counters themselves.
    const panelQuery: string = JSON.parse(
      /"sum\(rate\(understudy_router_writes_total.*"/.exec(readDocs('grafana.json'))![0],
    );
    const writes = panelQuery.replace('rate', 'last_over_time').replaceAll(/\$job|\$instance/g, '.*');
    await whenTrue('count(understudy_router_writes_total{job="understudy-proxy"} >= 50) == 2');
    expect((await query(writes))[0]!.value[1]).toBe('100');

    expect(await machines.stopService(machines.proxies[1]!)).toBe(0);
    // The proxy stays away for longer than any critical rule waits for a router.
    await whenTrue('max_over_time(up{job="understudy-proxy"}[35s]) == 0');
    await machines.whenHealthy();
    machines.startService(machines.proxies[1]!);
    await whenTrue('sum(up) == 5');
    expect(await query('max_over_time(ALERTS{severity="critical",alertstate="firing"}[1h])')).toEqual([]);
    expect(await query('max_over_time(understudy_alarm_active{code=~".*proxy.*"}[1h])')).toEqual([]);
  });

  test('G14: status names a proxy that cannot reach the primary, until it can', async () => {
    const { id } = primaryOf(await machines.whenHealthy());
    machines.network.cut(machines.addressOf(id), [machines.proxies[0]!]);
    onTestFailed(() => machines.network.heal(machines.addressOf(id)));
    expect(await whenAlarms(`router-cut-off ${id}`)).toContain(`The proxy p1 cannot connect to ${id}`);
    machines.network.heal(machines.addressOf(id));
    await machines.whenHealthy();
  });

  test('G14: status names a lost proxy, and the lack of any', async () => {
    const [first, second] = machines.proxies as [string, string];
    machines.lose(second);
    await whenAlarms('proxy-missing p2');
    await machines.stopService(first);
    await whenAlarms('no-proxy n1', 'proxy-missing p2');
    machines.revive(second);
    await machines.whenHealthy();
  });

  test('G14: status names a lost etcd node, until it is back', async () => {
    machines.lose(machines.etcd[2]!);
    await whenAlarms('etcd-node-down e3');
    machines.revive(machines.etcd[2]!);
    await machines.whenHealthy();
  });
});
