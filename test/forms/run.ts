// Takes one form through events under light traffic, and demands right results and a full recovery after each.

import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { deserialize, serialize } from 'node:v8';
import pg from 'pg';
import { type Append, checkHistory, isClean } from '../chaos/checker.ts';
import { Workload } from '../chaos/workload.ts';
import { until } from '../support/wait.ts';
import { findFalseClaims, listClaims, prepareAudits } from './auditor.ts';
import { EVENTS } from './events.ts';
import { type EventContext, type Form, type FormName, queryOnce, withClient } from './form.ts';
import { startProxyForm } from './hosted.ts';
import { startMachinesForm, startUpForm } from './managed.ts';

const START = { up: startUpForm, machines: startMachinesForm, proxy: startProxyForm };
const WORKLOAD = { writers: 2, readers: 2, direct: 0 };
const EVENT_TIMEOUT_MS = 200_000;
/** How long a claim may outlast a change from outside. */
const NOTICE_TIMEOUT_MS = 30_000;
const COUNT_CONNECTIONS = "select count(*)::int - 1 from pg_stat_activity where backend_type = 'client backend'";

/** Reads once, and returns the name of the server that has answered. */
async function readAndFindServer(client: pg.Client, hint = ''): Promise<string> {
  await client.query(`${hint}select cardinality(items) from lists where key = 0`);
  const { rows } = await client.query('show understudy.last_route');
  return rows[0]['understudy.last_route'].split(': ')[0];
}
const findPrimary = (client: pg.Client): Promise<string> => readAndFindServer(client, '/* understudy:primary */ ');

export class FormRun implements EventContext {
  readonly form: Form;
  readonly #name: FormName;
  readonly #workload: Workload;
  #thinkMs = 100;
  #idleUntilMs = 0;
  /** The number of connections to all servers before the first event. */
  #connections = 0;
  /** The writes that were judged before. They are kept outside the heap, which the soak measures. */
  readonly #history: Buffer[] = [];
  #judgedWrites = 0;
  #judgedReads = 0;

  private constructor(name: FormName, form: Form) {
    this.#name = name;
    this.form = form;
    const think = () => sleep(Math.max(2 * Math.random() * this.#thinkMs, this.#idleUntilMs - performance.now()));
    this.#workload = new Workload(
      () => form.client(),
      () => Promise.reject(new Error('no writer is direct')),
      think,
    );
  }

  static async start(name: FormName): Promise<FormRun> {
    return new FormRun(name, await START[name]());
  }

  get summary(): string {
    return `${this.#judgedWrites} writes, ${this.#judgedReads} reads`;
  }

  async begin(): Promise<void> {
    await this.#workload.prepare();
    await prepareAudits(this.form);
    this.#workload.start(WORKLOAD);
    await this.recover();
    await this.#waitForAllClaims();
    this.#connections = await this.#countConnections();
  }

  /** Throws if a result or a claim is wrong, a statement fails or hangs, or the form does not recover. */
  async perform(name: string): Promise<void> {
    const { run, steps = 1, mayFailWrites = [] } = EVENTS[name]!;
    const timeout = sleep(steps * EVENT_TIMEOUT_MS, null, { ref: false }).then(() => assert.fail(`${name} hangs`));
    const runAndRecover = async (): Promise<void> => {
      await run(this);
      await this.recover();
      await this.#waitForAllClaims();
      assert.deepEqual(await findFalseClaims(this.form), []);
      let count = 0;
      const isBack = async () => (count = await this.#countConnections()) <= this.#connections || sleep(500, null);
      await until('the return of the connections', isBack, undefined, () => `${count}, not ${this.#connections}`);
      await this.#judge(mayFailWrites.includes(this.#name));
    };
    await Promise.race([runAndRecover(), timeout]);
  }

  readonly recover = async (): Promise<void> => {
    let alarms: readonly string[] = [];
    const isCalm = async () => (alarms = await this.form.alarms()).length === 0 || sleep(200, null);
    await until('the end of all alarms', isCalm, undefined, () => alarms.join(' '));
    await this.#workload.whenAllSessionsProgress();
    const { length: serverCount } = await this.form.servers();
    await withClient(this.form.client(), async client => {
      const seen = new Set([await findPrimary(client)]);
      const haveAllServed = async () => seen.add(await readAndFindServer(client)).size >= serverCount || null;
      await until('a read on every replica', haveAllServed, undefined, () => `Only on ${[...seen]}.`);
    });
    await this.form.hosted?.compareWithNewProxy();
    await until('the end of all alarms', isCalm, undefined, () => alarms.join(' '));
  };

  readonly auditOnceNoticed = async (timeoutMs: number = NOTICE_TIMEOUT_MS): Promise<void> => {
    let falseClaims: readonly string[] = [];
    const isTruthful = async () => (falseClaims = await findFalseClaims(this.form)).length === 0 || sleep(1000, null);
    await until('a true status', isTruthful, timeoutMs, () => falseClaims.join('; '));
  };

  /** A status that claimed nothing would pass every audit. */
  async #waitForAllClaims(): Promise<void> {
    const expected = this.#name === 'proxy' ? 'healthy' : 'healthy,protected,restorable';
    await until(`status says ${expected}`, async () => listClaims(await this.form.claims()).join() === expected);
  }

  readonly reconnectAfter = async (change: () => Promise<void>): Promise<void> => {
    await this.#workload.stop();
    await change().finally(() => this.#workload.start(WORKLOAD));
  };

  /**
   * Lets time pass without an event, and throws on any alarm. With a `thinkMs` of null there is no traffic. Returns the
   * share of its own reads that replicas have served.
   */
  async rest(durationMs: number, thinkMs: number | null): Promise<number> {
    const endMs = performance.now() + durationMs;
    const usualThinkMs = this.#thinkMs;
    if (thinkMs === null) this.#idleUntilMs = endMs;
    else this.#thinkMs = thinkMs;
    const wasOnReplica: boolean[] = [];
    await withClient(this.form.client(), async client => {
      const primary = await findPrimary(client);
      for (; performance.now() < endMs; await sleep(1000)) {
        assert.deepEqual(await this.form.alarms(), []);
        if (thinkMs !== null) wasOnReplica.push((await readAndFindServer(client)) !== primary);
      }
    });
    this.#thinkMs = usualThinkMs;
    await this.#workload.whenAllSessionsProgress();
    await this.#judge(false);
    return wasOnReplica.filter(Boolean).length / wasOnReplica.length;
  }

  async close(): Promise<void> {
    // After a failure, a session may wait until its servers are gone.
    await Promise.race([this.#workload.stop().catch(() => undefined), sleep(5000, null, { ref: false })]);
    await this.form.close();
  }

  async #countConnections(): Promise<number> {
    const counts = (await this.form.servers()).map(server => queryOnce(new pg.Client(server), COUNT_CONNECTIONS));
    return (await Promise.all(counts)).reduce<number>((sum, count) => sum + Number(count), 0);
  }

  /** Checks all writes so far, and the reads since the last call. */
  async #judge(mayFailWrites: boolean): Promise<void> {
    const [recent, reads] = [this.#workload.appends.splice(0), this.#workload.reads.splice(0)];
    this.#history.push(serialize(recent));
    const appends = this.#history.flatMap((part): Append[] => deserialize(part));
    const primary = new pg.Client((await this.form.servers())[0]);
    const { rows } = await withClient(primary, () =>
      primary.query({ text: "select key, items from lists where items <> '{}'", rowMode: 'array' }),
    );
    const verdict = checkHistory({ appends, reads, final: new Map(rows as [number, string[]][]), elections: [] });
    const failed = recent.filter(({ outcome }) => outcome !== 'acknowledged');
    this.#judgedWrites = appends.length;
    this.#judgedReads += reads.length;
    assert.ok(isClean(verdict), JSON.stringify(verdict));
    assert.deepEqual([...new Set(this.#workload.unexpectedErrors.splice(0))], []);
    if (!mayFailWrites) assert.deepEqual(failed, []);
  }
}
