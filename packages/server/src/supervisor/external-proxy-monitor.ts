// Logs the alarms of a proxy for external servers, and its share of reads on replicas. No member does that for it.

import { type ExternalClusterStatus, summarizeReads } from '@understudy/core/routing';
import { sleep } from '@understudy/os';
import type { Logger } from '../log/log.ts';
import type { ProxyProcess } from './processes/proxy-process.ts';

const ALARM_INTERVAL_MS = 500;
const TICKS_PER_SHARE = 40;
/** After the first line, the share is logged only when it has moved this far. */
const SHARE_CHANGE = 0.25;

type Alarms = ExternalClusterStatus['alarms'];

/** Runs until `ended` is aborted. */
export async function logAlarmsAndReads(proxy: ProxyProcess, log: Logger, ended: AbortSignal): Promise<void> {
  // The startup checks have reported the first alarms, but a log reader who looks for warnings must find them too.
  let alarms: Alarms = [];
  let loggedShare: number | null = null;
  for (let tick = 1; !ended.aborted; tick++, await sleep(ALARM_INTERVAL_MS, ended)) {
    const current: Alarms = proxy.externalCluster?.alarms ?? alarms;
    for (const { message } of subtract(current, alarms)) log.warn(message);
    for (const { code, member } of subtract(alarms, current))
      log.info(`The alarm ${code}${member && ` for ${member}`} has ended.`);
    alarms = current;
    const routes = tick % TICKS_PER_SHARE === 0 && proxy.status().traffic?.readRoutes;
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

const subtract = (alarms: Alarms, others: Alarms): Alarms =>
  alarms.filter(({ code, member }) => !others.some(other => other.code === code && other.member === member));
