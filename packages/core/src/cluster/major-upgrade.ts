// The record of the cluster's latest major upgrade. failover/operations/major-upgrade.ts has its transitions.

import type { MemberId } from './member.ts';

/**
 *     check -> drain -> convert -> upgraded -> confirmed
 *       |        |         |         |  ^
 *       +--> cancelled <---+       roll-back -> rolled-back
 *
 * - `check`: each machine checks its programs of the new version, while the cluster serves clients.
 * - `drain`: the routers let open transactions end, and hold new statements.
 * - `convert`: the primary stops, and pg_upgrade builds its new data directory.
 * - `upgraded`: the new version runs. The replicas set their data aside, and are cloned again.
 * - `roll-back`: the new version's servers stop.
 *
 * A standby cluster copies its source again instead, and goes from `drain` straight to `confirmed`.
 *
 * The version changes with the one compare-and-swap that begins `upgraded` or `rolled-back`, together with the system
 * identifier and the term. No agent starts data that has another system identifier than the state.
 */
export const UPGRADE_STEPS = [
  'check',
  'drain',
  'convert',
  'upgraded',
  'confirmed',
  'cancelled',
  'roll-back',
  'rolled-back',
] as const;
export type UpgradeStep = (typeof UPGRADE_STEPS)[number];

/** The operator's choices. */
export interface UpgradeOptions {
  /** The new major version. */
  readonly to: number;
  /** Where each machine finds the new version. By default, the source of its current programs is tried first. */
  readonly provider?: 'auto' | 'system' | 'conda' | undefined;
  readonly binDir?: string | undefined;
  /** If true, the upgrade is cancelled after its check. */
  readonly isDryRun?: boolean | undefined;
}

/** The machines' answers to the latest question whether they could roll back. */
export interface RollbackCheck {
  /** Increases with each question. */
  readonly sequence: number;
  readonly answered: readonly MemberId[];
  readonly withOldData: readonly MemberId[];
  /** Why one of the machines could not run the old version, as a clause. */
  readonly problem?: string | undefined;
}

/** Stays in the state after the last step, because absent and new machines learn the cluster's version from it. */
export interface MajorUpgrade extends UpgradeOptions {
  readonly step: UpgradeStep;
  /** Increases with each step, also from one upgrade to the next. */
  readonly sequence: number;
  /** The members that have completed the step. */
  readonly done: readonly MemberId[];
  /** In a rollback, the members that cannot be promoted with the old version. */
  readonly declined?: readonly MemberId[] | undefined;
  readonly rollbackCheck?: RollbackCheck | undefined;
  readonly from: number;
  /** The term whose primary has its data converted. */
  readonly fromTerm: number;
  /** In a standby cluster: the system identifier of the source that is copied in place of a conversion. */
  readonly sourceSystemId?: string | undefined;
  readonly oldSystemId: string;
  readonly newSystemId?: string | undefined;
  /** The members whose kept data of the old version has every commit from before the upgrade. */
  readonly fallbacks: readonly MemberId[];
  /** Sentences for the operator. */
  readonly warnings: readonly string[];
  /** The step that failed, and is retried or led to the current one, with the cause as a clause. */
  readonly failure?: { readonly step: UpgradeStep; readonly why: string } | undefined;
}

/** True while routers may use no server, and agents make no decisions. */
export const isStoppedForUpgrade = (upgrade: MajorUpgrade | undefined): boolean =>
  upgrade?.step === 'convert' || upgrade?.step === 'roll-back';

/** True if the cluster's data had or has this system identifier, on either side of the upgrade. */
export const isSystemOfUpgrade = (upgrade: MajorUpgrade | undefined, systemId: string | null): boolean =>
  systemId === upgrade?.oldSystemId || systemId === upgrade?.newSystemId;
