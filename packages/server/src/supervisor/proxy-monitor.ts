// Writes the alarms of `understudy proxy` to its log, and its share of reads on replicas.

import { summarizeReads } from '@understudy/core/routing';
import { monotonicMs, sleep } from '@understudy/os';
import { listRouterAlarms } from '../api/proxy-api.ts';
import type { Logger } from '../log/log.ts';
import { OpenAlarms } from '../status/open-alarms.ts';
import type { ProxyProcess } from './processes/proxy-process.ts';

const ALARM_INTERVAL_MS = 500;
const SHARE_INTERVAL_MS = 20_000;
/** After the first line, the share is logged only when it has moved this far. */
const SHARE_CHANGE = 0.25;

/** Logs one line for the beginning of each alarm, and one for its end. Runs until `ended` is aborted. */
export async function logAlarms(proxy: ProxyProcess, log: Logger, ended: AbortSignal): Promise<void> {
  const open = new OpenAlarms<string>();
  for (; !ended.aborted; await sleep(ALARM_INTERVAL_MS, ended)) {
    const router = proxy.status();
    // A router that restarts says nothing about its alarms.
    if (router.traffic === undefined) continue;
    const nowMs = monotonicMs();
    for (const { code, member, message } of [...(proxy.externalCluster?.alarms ?? []), ...listRouterAlarms(router)])
      if (open.see(`${code}${member && ` for ${member}`}`, message, nowMs)) log.warn(message);
    for (const { key } of open.listGone(nowMs)) {
      open.end(key, nowMs);
      log.info(`The alarm ${key} has ended.`);
    }
  }
}

/** Runs until `ended` is aborted. */
export async function logReads(proxy: ProxyProcess, log: Logger, ended: AbortSignal): Promise<void> {
  for (let loggedShare: number | null = null; !ended.aborted;) {
    await sleep(SHARE_INTERVAL_MS, ended);
    const routes = !ended.aborted && proxy.status().traffic?.readRoutes;
    if (!routes) continue;
    const { replicaShare: share, onReplicas, onPrimary, reasons } = summarizeReads(routes);
    if (share === null || (loggedShare !== null && Math.abs(share - loggedShare) < SHARE_CHANGE)) continue;
    loggedShare = share;
    const why = reasons[0] ? ` The most common reason for the primary: ${reasons[0].description}.` : '';
    log.info(
      `Replicas answered ${onReplicas} of ${onReplicas + onPrimary} reads in the last minute (${Math.floor(share * 100)} %).${why}`,
    );
  }
}
