// The dialog that previews an operation, runs it, and shows the result.

import type { JSX } from 'preact';
import { useEffect, useState } from 'preact/hooks';
import type { OperationPlanResponse, StatusDocument } from '../../../server/src/api/types.ts';
import { ApiError, fetchOperationPlan, performOperation } from '../api/client.ts';
import type { DashboardOperation } from '../api/operation.ts';
import { formatDuration } from '../model/format.ts';
import { buildOperationPreview, type OperationPreview } from '../model/preview.ts';
import { activeDialog, apiToken, closeDialog } from '../state/store.ts';
import { Icon } from './icons.tsx';
import { MessageText } from './message-text.tsx';
import { Modal } from './modal.tsx';

/** The progress of the operation. */
type OperationProgress =
  | { readonly kind: 'unconfirmed' }
  | { readonly kind: 'running' }
  | { readonly kind: 'done'; readonly message: string; readonly tookMs: number }
  | { readonly kind: 'failed'; readonly message: string; readonly action: string };

/** Shows the operation's plan, runs the operation on confirmation, and shows its result. */
export function ConfirmDialog({
  operation,
  status,
}: {
  readonly operation: DashboardOperation;
  readonly status: StatusDocument;
}): JSX.Element {
  const plan = usePlan(operation, status);
  const [progress, setProgress] = useState<OperationProgress>({ kind: 'unconfirmed' });
  const preview = buildOperationPreview(operation, plan === 'unknown' ? null : plan);
  const start = async (): Promise<void> => {
    setProgress({ kind: 'running' });
    setProgress(await runOperation(operation));
  };
  return (
    <Modal title={preview.title} onClose={closeDialog}>
      {progress.kind === 'unconfirmed' || progress.kind === 'running' ? (
        <PlanSteps preview={preview} />
      ) : (
        <OperationResultMessage progress={progress} />
      )}
      {preview.refusal &&
        plan !== 'unknown' &&
        plan.refusal?.code === 'would-lose-data' &&
        progress.kind === 'unconfirmed' && <AcceptDataLossButton />}
      <div class="dialog-actions">
        <button type="button" class="button" onClick={closeDialog} autofocus>
          {progress.kind === 'unconfirmed' ? 'Cancel' : 'Close'}
        </button>
        {(progress.kind === 'unconfirmed' || progress.kind === 'running') && (
          <button
            type="button"
            class={`button ${preview.buttonStyle === 'danger' ? 'button-danger' : 'button-primary'}`}
            disabled={progress.kind === 'running' || preview.refusal !== null}
            onClick={() => void start()}
          >
            {progress.kind === 'running' ? 'Working…' : preview.confirmLabel}
          </button>
        )}
      </div>
      {progress.kind === 'running' && <p class="aside">This dialog may be closed; the operation goes on.</p>}
    </Modal>
  );
}

/**
 * Fetches the operation's plan (the result of a dry run), and refetches the plan whenever the cluster changes. Returns
 * `unknown` until the first response, and after a failed request.
 */
function usePlan(operation: DashboardOperation, status: StatusDocument): OperationPlanResponse | 'unknown' {
  const [plan, setPlan] = useState<OperationPlanResponse | 'unknown'>('unknown');
  const { primary, term, verdict, paused, members } = status;
  const clusterStateKey = JSON.stringify([
    primary,
    term,
    verdict,
    paused,
    members.map(member => [member.id, member.role, member.state, member.inCohort]),
  ]);
  useEffect(() => {
    const isActive = { current: true };
    fetchOperationPlan(operation)
      .catch(() => 'unknown' as const)
      .then(response => isActive.current && setPlan(response))
      .catch(() => null);
    return () => {
      isActive.current = false;
    };
  }, [clusterStateKey]);
  return plan;
}

async function runOperation(operation: DashboardOperation): Promise<OperationProgress> {
  const startedAt = performance.now();
  try {
    const { message } = await performOperation(operation, apiToken.value ?? '');
    return { kind: 'done', message, tookMs: performance.now() - startedAt };
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
    return { kind: 'failed', message: error.message, action: error.action };
  }
}

function PlanSteps({ preview }: { readonly preview: OperationPreview }): JSX.Element {
  if (preview.refusal) {
    return (
      <div class="callout tone-warning" role="status">
        <p>
          <Icon name="warning" /> <strong>This would be refused.</strong> <MessageText text={preview.refusal.message} />
        </p>
        <p>
          <MessageText text={preview.refusal.action} />
        </p>
      </div>
    );
  }
  return (
    <ol class="steps">
      {preview.steps.map(step => (
        <li key={step}>{step}</li>
      ))}
    </ol>
  );
}

function OperationResultMessage({
  progress,
}: {
  readonly progress: Extract<OperationProgress, { kind: 'done' | 'failed' }>;
}): JSX.Element {
  if (progress.kind === 'done') {
    return (
      <p class="callout tone-good" role="status">
        <Icon name="check" /> {progress.message} <span class="aside">({formatDuration(progress.tookMs)})</span>
      </p>
    );
  }
  return (
    <div class="callout tone-danger" role="alert">
      <p>
        <Icon name="warning" /> <MessageText text={progress.message} />
      </p>
      <p>
        <MessageText text={progress.action} />
      </p>
    </div>
  );
}

/**
 * Opens a new confirmation dialog for a failover that accepts data loss, so that the operator must make that decision
 * separately and explicitly.
 */
function AcceptDataLossButton(): JSX.Element {
  return (
    <button
      type="button"
      class="button button-danger"
      onClick={() => (activeDialog.value = { kind: 'confirm', operation: { kind: 'failover', acceptDataLoss: true } })}
    >
      I accept that acknowledged writes may be lost…
    </button>
  );
}
