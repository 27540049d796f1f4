// The dependencies that the agent passes to its actions. Shared by the executor and the repair procedures.

import type { ClusterState, EventKind, MemberId, Settings, UnsavedEvent } from '@understudy/core/cluster';
import type { PostgresServer } from '@understudy/postgres/instance';
import type { SettingsRollback } from '../maintenance/settings-rollback.ts';
import type { ServerMonitor } from '../monitoring/server-monitor.ts';
import type { DataFaultTracker } from '../state/data-faults.ts';
import type { InstalledBinaries } from '../state/installed-binaries.ts';
import type { LocalAgentStateTracker } from '../state/local-facts.ts';
import type { PromisedTermFile } from '../state/promise-file.ts';
import type { PromotionMarker } from '../state/promotion-marker.ts';

/** Everything that an action needs to operate on the local server. */
export interface ActionContext {
  readonly member: MemberId;
  readonly server: PostgresServer;
  readonly binaries: InstalledBinaries;
  /** The commands that fetch backups and WAL from an external backup repository (pgBackRest, Barman or WAL-G). */
  readonly repository: Settings['repository'];
  /**
   * Stores the highest term (election number) in which the member has voted. The member accepts no WAL from the primary
   * of a lower term.
   */
  readonly termPromiseFile: PromisedTermFile;
  readonly localState: LocalAgentStateTracker;
  readonly dataFaults: DataFaultTracker;
  readonly settingsRollback: SettingsRollback;
  readonly monitor: ServerMonitor;
  readonly promotionMarker: PromotionMarker;
  readonly now: () => number;
  /** Returns the cluster's system identifier. Throws if the cluster has none yet. */
  readonly systemId: () => string;
  /** Returns the latest cluster state, or null if none has been read yet. */
  readonly clusterState: () => ClusterState | null;
  /**
   * True if no other member runs on this machine. In that case, tablespaces outside the member's directory must belong
   * to this member.
   */
  readonly isOnlyMemberOnHost: () => boolean;
  /** True while a new primary must acknowledge no commit; see the function of this name. */
  readonly mayOldPrimaryServeReads: () => boolean;
  readonly emit: (kind: EventKind, message: string, inputs?: UnsavedEvent['inputs']) => void;
  /** Writes a line to the agent's log. */
  readonly log: (line: string) => void;
  /** Makes the agent decide again at once. */
  readonly wake: () => void;
  /** Called when the member has stopped its server in order to leave the cluster. */
  readonly onLeftCluster: () => void;
}
