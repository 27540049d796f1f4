// `understudy fork`: starts a separate copy of a local cluster, restored from its archive to a chosen point in time.

import { existsSync, readdirSync } from 'node:fs';
import { resolve } from 'node:path';
import { exactText } from '@understudy/core/archive';
import { type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { choosePort } from '../../supervisor/ports.ts';
import { planNow, planSetBack } from '../../supervisor/set-back.ts';
import type { CommandContext, TargetOptions } from '../context.ts';
import { momentOf } from '../moment.ts';
import { reportFailure } from '../failure.ts';
import { findLocalCluster, localCluster } from '../target.ts';
import { aboutCluster } from '../telling-commands.ts';
import { startDetached } from '../up-detached.ts';
import { removeOurs } from './destroy.ts';

export interface ForkOptions extends TargetOptions {
  readonly at: string;
  readonly into?: string;
}

const HOST = '127.0.0.1';
const FIRST_PORT = 6432;

/** Creates an independent cluster with the minimum number of members from this cluster's archive. */
export async function run(context: CommandContext, options: ForkOptions): Promise<ExitCode> {
  const { paths } = await findLocalCluster(context, options, 'fork');
  const moment = momentOf(options.at, '--at', 'fork');
  const { state } = moment.kind === 'newest' ? await planNow(paths) : await planSetBack(paths, moment);
  const directory = options.into === undefined ? unusedBeside(paths.root) : resolve(context.cwd, options.into);
  if (existsSync(directory) && readdirSync(directory).length > 0) throw new UnderstudyError('restore-into-existing', { path: directory });
  const taken = new Set<number>();
  const port = async (): Promise<string> => {
    const chosen = await choosePort(HOST, { port: FIRST_PORT, explicit: false, flag: '--port' }, taken);
    taken.add(chosen);
    return String(chosen);
  };
  const ports = ['--host', HOST, '--port', await port(), '--http-host', HOST, '--http-port', await port()];
  const origin = ['--from', state.archive!.to!, '--at', exactText(moment)];
  const json = options.json ?? false;
  const args = ['up', '--data', directory, '--replicas', '1', '--backups-to', 'none', ...ports, ...origin];
  const ofCopy = aboutCluster(context, directory);
  try {
    const code = await startDetached(directory, ofCopy, json, args);
    if (!json) ofCopy.terminal.err('Delete it with `understudy destroy --yes`.\n');
    return code;
  } catch (error) {
    const { paths: made, supervisorPid } = localCluster(directory);
    // Remove an incomplete copy, but keep one that is running and merely slow to become healthy.
    if (supervisorPid === null && existsSync(directory)) removeOurs(made);
    return reportFailure(error, ofCopy.terminal, json);
  }
}

function unusedBeside(root: string): string {
  for (let number = 1; ; number += 1) if (!existsSync(`${root}-fork-${number}`)) return `${root}-fork-${number}`;
}
