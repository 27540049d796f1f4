// Converts the members' reports into the progress events that `understudy up` displays.

import type { MemberId, MemberReport } from '@understudy/core/cluster';
import type { ClusterStartupStep, ProgressEvent, ProgressListener } from '../cluster-dir/progress.ts';

/** Tracks each member's current startup step, and emits an event when a step begins, advances or ends. */
export class ProgressReporter {
  readonly #listener: ProgressListener;
  readonly #activeSteps = new Map<MemberId, ClusterStartupStep>();

  constructor(listener: ProgressListener) {
    this.#listener = listener;
  }

  emit(event: ProgressEvent): void {
    this.#listener(event);
  }

  onMemberReport(report: MemberReport): void {
    const { id, operation, server } = report;
    const previousStep = this.#activeSteps.get(id);
    const activeStep = currentStep(report);
    if (previousStep && previousStep !== activeStep) {
      const failed = hasStepFailed(previousStep, report);
      const message = `${id}: ${failed ? `${RUNNING_TEXT[previousStep]} failed` : DONE_TEXT[previousStep]}`;
      this.#listener({ kind: 'step', member: id, step: previousStep, state: failed ? 'failed' : 'done', message });
      this.#activeSteps.delete(id);
    }
    if (!activeStep) return;
    if (previousStep !== activeStep)
      this.#listener({
        kind: 'step',
        member: id,
        step: activeStep,
        state: 'begin',
        message: `${id}: ${RUNNING_TEXT[activeStep]}`,
      });
    this.#activeSteps.set(id, activeStep);
    if (server.kind === 'starting' && server.replaying !== undefined) {
      const message = `${id}: ${RUNNING_TEXT.start}, replaying WAL file ${server.replaying}`;
      this.#listener({ kind: 'step', member: id, step: activeStep, state: 'progress', message });
    }
    if (operation?.kind === 'cloning' && server.kind === 'absent') {
      const { bytesDone, bytesTotal } = operation;
      this.#listener({
        kind: 'step',
        member: id,
        step: 'clone',
        state: 'progress',
        bytesDone,
        ...(bytesTotal === null ? {} : { bytesTotal }),
        message: `${id}: ${RUNNING_TEXT.clone}`,
      });
    }
  }
}

function currentStep({ operation, server }: MemberReport): ClusterStartupStep | null {
  if (operation?.kind === 'initdb') return 'initdb';
  if (operation?.kind === 'cloning') return 'clone';
  if (operation?.kind === 'starting' || server.kind === 'starting') return 'start';
  return null;
}

/**
 * Returns true if no operation is running any more and the step did not achieve its result. That is the case if the
 * member has no data directory, or if the step is `start` and the server is stopped.
 */
function hasStepFailed(step: ClusterStartupStep, { operation, server }: MemberReport): boolean {
  return operation === null && (server.kind === 'absent' || (server.kind === 'stopped' && step === 'start'));
}

const RUNNING_TEXT: Record<ClusterStartupStep, string> = {
  install: 'installing PostgreSQL',
  restore: 'restoring data',
  follow: 'following another server',
  initdb: 'creating a database',
  clone: 'copying the primary',
  start: 'starting PostgreSQL',
  ready: 'getting ready',
  router: 'starting the router',
  api: 'starting the API',
};

const DONE_TEXT: Record<ClusterStartupStep, string> = {
  install: 'PostgreSQL installed',
  restore: 'data restored',
  follow: 'the other server was taken over',
  initdb: 'database created',
  clone: 'copy complete and verified',
  start: 'PostgreSQL is running',
  ready: 'ready',
  router: 'router ready',
  api: 'API ready',
};
