import { join } from 'node:path';
import type { MemberId } from '@understudy/core/cluster';

/** Where copies of the embedded binaries go that PostgreSQL's account can reach, when the checkout is closed to it. */
export const BINARY_COPIES = '/var/lib/understudy/bin';

/** Where the parts of one cluster's data directory lie. */
export interface ClusterPaths {
  readonly root: string;
  /** Marks the directory as ours, and says by what it was made. */
  readonly marker: string;
  readonly state: string;
  readonly secrets: string;
  /** There if the cluster was built around a running server (see adopted-server.ts). */
  readonly adopted: string;
  readonly events: string;
  readonly run: string;
  /** What a command needs to reach the running supervisor (mode 0600: it holds the token). */
  readonly runtime: string;
  readonly lock: string;
  /** There until the data of a new cluster is complete that comes from elsewhere; says from where. */
  readonly copying: string;
  /** There while the copy of a server follows it (see following-file.ts). */
  readonly following: string;
  /** Held by the command that restores earlier data. */
  readonly restoring: string;
  /** There while the members' data is exchanged for earlier data (see exchange.ts). */
  readonly exchange: string;
  /** There when a cluster that is being stopped is to start again (see start-again.ts). */
  readonly startAgain: string;
  readonly log: string;
  readonly members: string;
  /** What was there before the cluster was set back. */
  readonly kept: string;
  /** Earlier data that is made beside the members, to take their place or to prove that it can be made. */
  readonly broughtBack: string;
  readonly proof: string;
  /** The generated authority and the router's certificate, with their keys. */
  readonly tls: string;
}

export function clusterPaths(root: string): ClusterPaths {
  return {
    root,
    marker: join(root, 'understudy.json'),
    state: join(root, 'state.json'),
    secrets: join(root, 'secrets.json'),
    adopted: join(root, 'adopted-server.json'),
    events: join(root, 'events.jsonl'),
    run: join(root, 'run'),
    runtime: join(root, 'run', 'supervisor.json'),
    lock: join(root, 'run', 'supervisor.lock'),
    copying: join(root, 'run', 'copying'),
    following: join(root, 'run', 'following'),
    restoring: join(root, 'run', 'restore.lock'),
    exchange: join(root, 'run', 'exchange'),
    startAgain: join(root, 'run', 'start-again'),
    log: join(root, 'log'),
    members: join(root, 'members'),
    kept: join(root, 'kept'),
    broughtBack: join(root, 'brought-back'),
    proof: join(root, 'proof'),
    tls: join(root, 'tls'),
  };
}

/** A member's own directory: PostgreSQL's data in `data`, the agent's durable words beside it. */
export function memberDirectory(paths: ClusterPaths, id: MemberId): string {
  return join(paths.members, id);
}
