// Runs one proxy worker, as a process or as a thread. It connects a `ProxyServer` to its topology source and to the control channel of its supervisor or hub.

import type { EventDraft } from '@understudy/core/cluster';
import { askedTopology } from '@understudy/router/topology/asked-topology';
import { channel, type Link } from '../../store/link.ts';
import { RemoteStore } from '../../store/remote.ts';
import { LeadershipProof } from '../topology/leadership-proof.ts';
import type { Begin, FromProxy, ToProxy } from '../messages.ts';
import type { ProxyOptions } from '../options.ts';
import { describeInterrupted } from '@understudy/router/telling/interrupted-work';
import type { RouterEvent, WatchedTopology } from '@understudy/router/topology/ports';
import { ProxyServer } from '../proxy-server.ts';
import type { StatementWatch } from '@understudy/router/telling/statement-watch';
import { StoreTopology } from '../topology/store-topology.ts';
import type { Place } from './place.ts';

const STATS_INTERVAL_MS = 500;
/** Frequent enough for the display to appear live. */
const STATEMENTS_INTERVAL_MS = 250;
const DRAIN_POLL_MS = 5;

const monotonicMs = (): number => performance.now();

/** Serves clients until told to stop or until the link closes, then calls `exit` to end this process or thread. */
export function serveProxy(first: Begin, link: Link, place: Place, exit: (code: number) => void = code => process.exit(code)): void {
  const control = channel(link, 'control');
  const say = (message: FromProxy): void => control.send(message);
  const watching: Watching = { active: false, apply: (_active: boolean): void => undefined };
  let { options } = first;
  const topology = topologyFor(first, link, () => options);
  const running = begin(first, topology, place, say, watching);
  running.catch((error: Error) => {
    say({ kind: 'failed', message: error.message });
    setTimeout(() => exit(1), 50);
  });
  link.onClose(() => exit(0));
  control.onMessage(message => {
    const said = message as ToProxy;
    switch (said.kind) {
      case 'begin':
      case 'begin-asking':
        return;
      case 'reload':
        options = said.options;
        running.then(server => server.reload(said.options)).catch((error: Error) => say({ kind: 'reload-failed', message: error.message }));
        return;
      case 'view-confirmed':
        topology.confirm(monotonicMs() - ageMs(said.atNs));
        return;
      case 'watch':
        watching.active = said.active;
        watching.apply(said.active);
        return;
      case 'stop':
        void running.then(server => server.stop(said.drainMs)).finally(() => exit(0));
        return;
      default:
        said satisfies never;
    }
  });
}

/** The `hrtime` clock is the only one that all threads and processes of a machine share. */
function ageMs(atNs: bigint): number {
  return Number(process.hrtime.bigint() - atNs) / 1e6;
}

interface Running {
  reload(options: ProxyOptions): Promise<void>;
  stop(drainMs: number): Promise<void>;
}

function topologyFor(first: Begin, link: Link, options: () => ProxyOptions): WatchedTopology {
  switch (first.kind) {
    case 'begin':
      return storeTopology(first, new RemoteStore(channel(link, 'store')), options);
    case 'begin-asking':
      return askedTopology(first.options, first.source);
    default:
      return first satisfies never;
  }
}

/** If the store can become unreachable while this process runs, the view of the cluster gets a time to live. */
function storeTopology(
  { failover, viewTtlMs, membersDirectory }: Extract<Begin, { kind: 'begin' }>,
  store: RemoteStore,
  options: () => ProxyOptions,
): StoreTopology {
  const proof = new LeadershipProof(options);
  const prove: LeadershipProof['ask'] = (server, term, timeoutMs) => proof.ask(server, term, timeoutMs);
  return new StoreTopology(store, failover, monotonicMs, {
    membersDirectory,
    confirmation: viewTtlMs === null ? null : { ttlMs: viewTtlMs, prove },
  });
}

/** Whether statement sampling is requested. The request can arrive before the router has started. */
interface Watching {
  active: boolean;
  apply: (active: boolean) => void;
}

/** Sends statistics only when they have changed, so that an idle proxy does not wake its supervisor. */
function tellStats(server: ProxyServer, say: (message: FromProxy) => void): NodeJS.Timeout {
  let told = '';
  return setInterval(() => {
    const stats = server.stats();
    const text = JSON.stringify(stats);
    if (text !== told) say({ kind: 'stats', stats });
    told = text;
  }, STATS_INTERVAL_MS);
}

async function begin(
  { options }: Begin,
  topology: WatchedTopology,
  place: Place,
  say: (message: FromProxy) => void,
  watching: Watching,
): Promise<Running> {
  const onEvent = (event: RouterEvent): void => say({ kind: 'event', event: draftOf(event, topology.current().term) });
  const server = new ProxyServer(options, topology, onEvent, place);
  await topology.start();
  const address = await server.start();
  say({ kind: 'listening', ...address });
  const reporting = tellStats(server, say);
  const draining = watchDrain(topology, server, say);
  const unwatch = tellStatements(server.statements, watching, say);
  return {
    reload: next => server.reload(next),
    stop: async drainMs => {
      await server.drain(drainMs);
      clearInterval(reporting);
      unwatch();
      draining();
      topology.stop();
      await server.stop();
    },
  };
}

/** Sends samples of routed statements while sampling is active. Returns a function that stops it. */
function tellStatements(statements: StatementWatch, watching: Watching, say: (message: FromProxy) => void): () => void {
  let timer: NodeJS.Timeout | undefined;
  const tell = (): void => {
    const sample = statements.take(Date.now());
    if (sample) say({ kind: 'statements', sample });
  };
  watching.apply = active => {
    statements.setActive(active);
    clearInterval(timer);
    timer = active ? setInterval(tell, STATEMENTS_INTERVAL_MS) : undefined;
  };
  watching.apply(watching.active);
  return () => clearInterval(timer);
}

/** During a switchover, sends `drained` once, as soon as no client has a transaction open on the primary. */
function watchDrain(topology: WatchedTopology, server: ProxyServer, say: (message: FromProxy) => void): () => void {
  let timer: NodeJS.Timeout | null = null;
  let told: string | null = null;
  const look = (): void => {
    const intentId = topology.drainingFor;
    if (intentId === null || intentId === told) {
      if (timer) clearInterval(timer);
      timer = null;
      return;
    }
    if (server.busyOnPrimary > 0) {
      timer ??= setInterval(look, DRAIN_POLL_MS);
      return;
    }
    told = intentId;
    say({ kind: 'drained', intentId });
    look();
  };
  return topology.subscribe(look);
}

function draftOf(event: RouterEvent, term: number): EventDraft {
  const draft = (kind: EventDraft['kind'], message: string, member: string | null = null): EventDraft => ({
    kind,
    message,
    member,
    term,
    atMs: Date.now(),
    inputs: {},
  });
  switch (event.kind) {
    case 'switched':
      return draft('router-switched', `The router sends writes to ${event.primary}, the primary of term ${event.term}.`, event.primary);
    case 'held':
      return draft('router-held', `The router holds statements: ${event.reason}.`);
    case 'released':
      return draft('router-released', `The router resumed after holding statements for ${Math.round(event.heldMs)} ms.`);
    case 'interrupted':
      return { ...draft('work-interrupted', describeInterrupted(event.counts)), term: event.term, inputs: event.counts };
    case 'warning':
      return draft('router-warning', event.message);
    default:
      return event satisfies never;
  }
}
