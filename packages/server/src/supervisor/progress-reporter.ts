// Converts the members' reports into the progress events that `understudy up` displays.

import type { MemberId, MemberReport } from '@understudy/core/cluster';
import type { ClusterStartupStep, ProgressListener } from '../cluster-dir/progress.ts';

/** Further failures of a member appear only in `understudy status` and `understudy events`. */
const MAX_SHOWN_FAILURES = 10;

/** Tracks each member's current startup step, and emits an event when a step begins, advances or ends. */
export class ProgressReporter {
  readonly #listener: ProgressListener;
  readonly #activeSteps = new Map<MemberId, ClusterStartupStep>();
  /** The failures that were shown for each member since its server last ran. */
  readonly #shownFailures = new Map<MemberId, Set<string>>();

  constructor(listener: ProgressListener) {
    this.#listener = listener;
  }

  onMemberReport(report: MemberReport): void {
    const { id, operation, server } = report;
    const show = (step: ClusterStartupStep, state: 'begin' | 'progress' | 'done', text: string): void =>
      this.#listener({ kind: 'step', member: id, step, state, message: `${id}: ${text}` });
    const previousStep = this.#activeSteps.get(id);
    const activeStep = currentStep(report);
    if (server.kind === 'primary' || server.kind === 'replica') this.#shownFailures.delete(id);
    if (previousStep && previousStep !== activeStep) {
      const hasFailed = hasStepFailed(previousStep, report);
      // The agent has yet to read the cause from PostgreSQL's log.
      if (hasFailed && report.failure === undefined) return;
      this.#activeSteps.delete(id);
      if (hasFailed) this.#showFailure(report, previousStep);
      else show(previousStep, 'done', DONE_TEXT[previousStep]);
    }
    if (!activeStep) return;
    // A retry is not announced, so that a failure that repeats is shown once.
    if (previousStep !== activeStep && !this.#shownFailures.has(id))
      show(activeStep, 'begin', RUNNING_TEXT[activeStep]);
    this.#activeSteps.set(id, activeStep);
    if (server.kind === 'starting' && server.replaying !== undefined)
      show(activeStep, 'progress', `${RUNNING_TEXT.start}, replaying WAL file ${server.replaying}`);
    if (operation?.kind === 'cloning' && server.kind === 'absent') {
      const { bytesDone, bytesTotal, elapsedMs = 0 } = operation;
      this.#listener({
        kind: 'step',
        member: id,
        step: 'clone',
        state: 'progress',
        bytesDone,
        elapsedMs,
        ...(bytesTotal === null ? {} : { bytesTotal }),
        message: `${id}: ${RUNNING_TEXT.clone}`,
      });
    }
  }

  #showFailure({ id, failure }: MemberReport, step: ClusterStartupStep): void {
    const message = `${id}: ${RUNNING_TEXT[step]} failed, and is retried: ${failure}`;
    const shown = this.#shownFailures.get(id) ?? new Set();
    if (shown.has(message) || shown.size >= MAX_SHOWN_FAILURES) return;
    this.#shownFailures.set(id, shown.add(message));
    this.#listener({ kind: 'step', member: id, step, state: 'failed', message });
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
  'release-check': 'checking the release of PostgreSQL',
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
  'release-check': 'release checked',
  restore: 'data restored',
  follow: 'the other server was taken over',
  initdb: 'database created',
  clone: 'copy complete',
  start: 'PostgreSQL is running',
  ready: 'ready',
  router: 'router ready',
  api: 'API ready',
};
