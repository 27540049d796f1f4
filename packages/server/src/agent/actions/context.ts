// The dependencies that the agent passes to its actions. Shared by the executor and the repair procedures.

import type { EventKind, MemberId, Settings, UnsavedEvent } from '@understudy/core/cluster';
import type { PostgresServer } from '../../postgres/index.ts';
import type { ServerMonitor } from '../monitoring/server-monitor.ts';
import type { InstalledBinaries } from '../state/installed-binaries.ts';
import type { LocalAgentStateTracker } from '../state/local-facts.ts';
import type { TermPromiseFile } from '../state/promise-file.ts';
import type { PromotionMarker } from '../state/promotion-marker.ts';

/** Everything that an action needs to operate on the local server. */
export interface ActionContext {
  readonly member: MemberId;
  readonly server: PostgresServer;
  readonly binaries: InstalledBinaries;
  readonly repository: Settings['repository'];
  /**
   * Stores the highest election term that this member has promised, which means that it accepts no WAL from a primary
   * of a lower term.
   */
  readonly termPromiseFile: TermPromiseFile;
  readonly localState: LocalAgentStateTracker;
  readonly monitor: ServerMonitor;
  readonly promotionMarker: PromotionMarker;
  readonly now: () => number;
  /** Returns the cluster's system identifier. Throws if the cluster has none yet. */
  readonly systemId: () => string;
  /**
   * True if no other member runs on this machine, so that files outside the member's directory (tablespaces) also
   * belong to this member.
   */
  readonly isOnlyMemberOnHost: () => boolean;
  readonly emit: (kind: EventKind, message: string, inputs?: UnsavedEvent['inputs']) => void;
  /** Writes a line to the agent's log. */
  readonly log: (line: string) => void;
  /** Called when a long-running operation makes progress or ends. */
  readonly onProgress: () => void;
  /** Called when the member has stopped its server in order to leave the cluster. */
  readonly onLeftCluster: () => void;
  /**
   * Called when Understudy has released the server, which means that PostgreSQL keeps running unmanaged and the agent
   * exits.
   */
  readonly onReleased: () => void;
}
