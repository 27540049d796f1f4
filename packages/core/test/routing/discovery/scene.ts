import { parseAddress, type ServerRoleReport, TopologyDiscovery } from '../../../src/routing/index.ts';

const report = (
  role: ServerRoleReport['role'],
  timeline: number,
  change: Partial<ServerRoleReport>,
): ServerRoleReport => ({
  role,
  timeline,
  lsn: 100n,
  flushedLsn: change.lsn ?? 100n,
  receiverPid: role === 'replica' ? '1' : null,
  senderCount: role === 'primary' ? 3 : 0,
  isTimelineExact: true,
  systemIdentifier: '7',
  nextXid: '800',
  hasFeedback: true,
  uptimeMs: 0,
  configLoadTime: '',
  resultSettings: {},
  refusedFunctions: [],
  ...change,
});
export const primary = (timeline: number, change: Partial<ServerRoleReport> = {}) =>
  report('primary', timeline, change);
export const replica = (timeline: number, change: Partial<ServerRoleReport> = {}) =>
  report('replica', timeline, change);

export type Addresses = Record<string, Record<string, ServerRoleReport>>;

/** Feeds a discovery. Addresses are host names, and runs are capital letters. */
export class Scene {
  readonly discovery = new TopologyDiscovery();
  intervalMs = 500;
  #nowMs = 0;

  constructor(addresses: Addresses) {
    this.discovery.setAddresses(Object.keys(addresses).map(host => parseAddress(host)));
    for (const [host, servers] of Object.entries(addresses)) this.survey(host, servers);
    this.discovery.finishStartup();
  }

  #time(each: ServerRoleReport) {
    return { report: each, askedAtMs: ++this.#nowMs, answeredAtMs: ++this.#nowMs };
  }

  survey(host: string, servers: Record<string, ServerRoleReport>, ip = '10.0.0.1'): this {
    for (const [run, each] of Object.entries(servers))
      this.discovery.recordSighting(`${host}:5432`, run, ip, this.#time(each));
    this.discovery.recordSurvey(`${host}:5432`, new Map(Object.keys(servers).map(run => [run, ip])));
    return this;
  }

  poll(run: string, each: ServerRoleReport | null): this {
    this.discovery.recordReport(run, each && this.#time(each));
    return this;
  }

  /** Surveys the addresses once a second. */
  stay(seconds: number, addresses: Addresses, ip?: string): this {
    for (let i = 0; i < seconds; i++, this.#nowMs += 1000)
      for (const [host, servers] of Object.entries(addresses)) this.survey(host, servers, ip);
    return this;
  }

  /** Polls B and then A at these positions, at each interval. */
  advance(...positions: (readonly [b: number, a: number])[]): this {
    for (const [b, a] of positions) {
      this.#nowMs += this.intervalMs;
      this.poll('B', replica(1, { lsn: BigInt(b) })).poll('A', primary(1, { lsn: BigInt(a) }));
    }
    return this;
  }

  /** The run of the primary or a dash, then those of the replicas. */
  get roles(): string {
    const { primary: state, replicas } = this.discovery.topology;
    return [
      state.kind === 'open' ? state.server.identity!.run : '-',
      ...replicas.map(({ identity }) => identity!.run),
    ].join(' ');
  }

  get alarms(): string[] {
    return this.discovery.describe().alarms.map(({ code }) => code);
  }
}

export const direct = (): Scene => new Scene({ a: { A: primary(1) }, b: { B: replica(1) }, c: { C: replica(1) } });
export const hosted = (): Scene => new Scene({ writer: { A: primary(1) }, reader: { B: replica(1), C: replica(1) } });
export const detachC = (scene: Scene): Scene => scene.poll('C', primary(2)).poll('A', primary(1));
