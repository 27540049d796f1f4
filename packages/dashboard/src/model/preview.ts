// Builds the content of the dialog that confirms an operation.

import type { OperationPlanResponse } from '../../../server/src/api/types.ts';
import type { DashboardOperation } from '../api/operation.ts';

/** The texts that the confirmation dialog shows. */
export interface OperationPreview {
  readonly title: string;
  readonly steps: readonly string[];
  /** The reason why the API would refuse the operation, and the suggested remedy. Null if the operation is allowed. */
  readonly refusal: { readonly message: string; readonly action: string } | null;
  readonly confirmLabel: string;
  readonly buttonStyle: 'plain' | 'danger';
}

/**
 * Combines the operation's labels with the result of the API's dry run. `plan` is null until that result has arrived.
 */
export function buildOperationPreview(
  operation: DashboardOperation,
  plan: OperationPlanResponse | null,
): OperationPreview {
  return { ...dialogLabels(operation), steps: plan?.steps ?? [], refusal: plan?.refusal ?? null };
}

function dialogLabels(operation: DashboardOperation): Pick<OperationPreview, 'title' | 'confirmLabel' | 'buttonStyle'> {
  switch (operation.kind) {
    case 'switchover':
      return { title: `Make ${operation.to} the primary`, confirmLabel: 'Switch over', buttonStyle: 'plain' };
    case 'failover':
      return operation.acceptDataLoss
        ? {
            title: 'Fail over and accept the loss of writes',
            confirmLabel: 'Fail over, losing writes',
            buttonStyle: 'danger',
          }
        : { title: 'Fail over without the primary', confirmLabel: 'Fail over', buttonStyle: 'danger' };
    case 'add-replica':
      return { title: 'Add a replica', confirmLabel: 'Add replica', buttonStyle: 'plain' };
    case 'remove-replica':
      return { title: `Remove ${operation.id}`, confirmLabel: `Remove ${operation.id}`, buttonStyle: 'danger' };
    case 'pause':
      return { title: 'Pause automatic failover and repairs', confirmLabel: 'Pause', buttonStyle: 'danger' };
    case 'resume':
      return { title: 'Resume automatic failover and repairs', confirmLabel: 'Resume', buttonStyle: 'plain' };
    default:
      return operation satisfies never;
  }
}
