// The requests that an operator can make, and the input and result of checking one.

import { type ClusterState, type MemberId, type MemberSpec, UnderstudyError } from '../../cluster/index.ts';
import type { LiveMemberReports } from '../model/view.ts';
import { type MajorUpgradeRequest } from '../operations/major-upgrade.ts';
import type { ClusterPromotionOptions } from '../standby/promotion.ts';

/** An operation that an operator requests. */
export type OperationRequest =
  /** With `acceptDataLoss`, unlogged tables that cannot be kept are emptied. */
  | { readonly kind: 'switchover'; readonly to: MemberId | null; readonly acceptDataLoss?: boolean | undefined }
  | ({ readonly kind: 'failover'; readonly to: MemberId | null; readonly acceptDataLoss: boolean } & ArchiveOption)
  | { readonly kind: 'pause' }
  | { readonly kind: 'resume' }
  | { readonly kind: 'add-replica'; readonly applyDelayMs?: number | undefined; readonly follows?: MemberId | null }
  | { readonly kind: 'remove-replica'; readonly id: MemberId }
  /** Replaces a replica's data with a new copy of the primary's. */
  | { readonly kind: 'rebuild-replica'; readonly id: MemberId }
  | RestartRequest
  | MajorUpgradeRequest
  /** Replaces the member `from` with the member `to` on another machine. */
  | { readonly kind: 'move'; readonly from: MemberId; readonly to: MemberId }
  /** Promotes a standby cluster so that it accepts writes. */
  | ({ readonly kind: 'promote' } & ClusterPromotionOptions & ArchiveOption)
  /** Turns the cluster into a standby of the cluster at the connection string `standbyOf`. */
  | { readonly kind: 'demote'; readonly standbyOf: string; readonly acceptDataLoss?: boolean | undefined }
  | { readonly kind: 'shutdown' };

interface ArchiveOption {
  /** Extends `acceptDataLoss` to writes that the archive has, or may have. */
  readonly ignoreArchive?: boolean | undefined;
}

/** A rolling restart. */
export type RestartRequest =
  | {
      readonly kind: 'restart';
      /**
       * Selects the servers to restart: those with a changed setting that needs a restart (`pending`), all servers, or
       * one member.
       */
      readonly which:
        | { readonly kind: 'pending' }
        | { readonly kind: 'all' }
        | { readonly kind: 'member'; readonly id: MemberId };
    }
  /** Restarts the servers that run a different minor version than the installed one. */
  | { readonly kind: 'upgrade'; readonly allowDowngrade?: boolean | undefined };

/** Everything on which it depends whether an operation is allowed. */
export interface OperationInputs {
  readonly state: ClusterState;
  readonly reports: LiveMemberReports;
  /** `here` if new members run on this machine, `elsewhere` if an operator must start them on other machines. */
  readonly newMemberLocation: 'here' | 'elsewhere';
  /** On several machines, the member of the machine that handles the request. */
  readonly localMember?: MemberId | null | undefined;
  /** True while this process runs a rolling restart. */
  readonly isRestartRunning: boolean;
  /** The summary of the status, unless all members work. */
  readonly healthProblem?: string | undefined;
}

/** The plan of an allowed operation. */
export interface OperationPlan {
  /** The member that becomes the primary or is removed. Null if there is none, or if it is not known in advance. */
  readonly member: MemberId | null;
  /** The steps in order, as sentences. */
  readonly steps: readonly string[];
  /** The new primary, if one of the steps is a switchover. */
  readonly switchoverTo?: MemberId | undefined;
  /** Sentences about what could not be checked. The command prints them before it asks. */
  readonly doubt?: string | undefined;
}

/** Returns the member's spec. Throws `unknown-member`. */
export function requireMember({ members }: ClusterState, id: MemberId): MemberSpec {
  const spec = members[id];
  if (!spec) throw new UnderstudyError('unknown-member', { id, members: Object.keys(members).join(', ') });
  return spec;
}

/** Throws `intent-pending` if the agents have yet to finish an earlier request. */
export function requireNoPendingRequest({ intent }: ClusterState): void {
  if (intent) throw new UnderstudyError('intent-pending', { kind: intent.kind });
}
