// Builds the content of the dialog that confirms an operation.

import type { PlanResponse } from '../../../server/src/api/types.ts';
import type { DashboardOperation } from '../api/operation.ts';

/** The texts that the confirmation dialog shows. */
export interface OperationPreview {
  readonly title: string;
  readonly steps: readonly string[];
  /** Why the operation would be refused, and what to do about it. Null if it is allowed. */
  readonly refusal: { readonly message: string; readonly action: string } | null;
  readonly confirm: string;
  readonly tone: 'plain' | 'danger';
}

/** Combines the operation's labels with the result of the API's dry run. `plan` is null until that result has arrived. */
export function buildPreview(operation: DashboardOperation, plan: PlanResponse | null): OperationPreview {
  return { ...dialogLabels(operation), steps: plan?.steps ?? [], refusal: plan?.refusal ?? null };
}

function dialogLabels(operation: DashboardOperation): Pick<OperationPreview, 'title' | 'confirm' | 'tone'> {
  switch (operation.kind) {
    case 'switchover':
      return { title: `Make ${operation.to} the primary`, confirm: 'Switch over', tone: 'plain' };
    case 'failover':
      return operation.acceptDataLoss
        ? { title: 'Fail over and accept the loss of writes', confirm: 'Fail over, losing writes', tone: 'danger' }
        : { title: 'Fail over without the primary', confirm: 'Fail over', tone: 'danger' };
    case 'add-replica':
      return { title: 'Add a replica', confirm: 'Add replica', tone: 'plain' };
    case 'remove-replica':
      return { title: `Remove ${operation.id}`, confirm: `Remove ${operation.id}`, tone: 'danger' };
    case 'pause':
      return { title: 'Pause automatic actions', confirm: 'Pause', tone: 'danger' };
    case 'resume':
      return { title: 'Resume automatic actions', confirm: 'Resume', tone: 'plain' };
    default:
      return operation satisfies never;
  }
}
