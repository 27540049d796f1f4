// Renders progress events on stderr, for `up` and `restore`.

import { formatCopyProgress } from '@understudy/core/cluster';
import type { ProgressEvent } from '../../cluster-dir/progress.ts';
import type { Terminal } from '../context/terminal.ts';

const SPINNER_FRAMES = ['⠋', '⠙', '⠹', '⠸', '⠼', '⠴', '⠦', '⠧', '⠇', '⠏'];
const SPINNER_FRAME_MS = 80;
const BAR_WIDTH = 20;
/** Minimum interval between progress lines when stderr is not a terminal, to keep logs short. */
const PLAIN_INTERVAL_MS = 10_000;

/** Shows progress with spinners and bars on a terminal, and as plain lines otherwise. */
export interface ProgressView {
  show(event: ProgressEvent): void;
  /** Removes the spinners. Lines of finished steps remain. */
  end(): void;
}

export function createProgressView(terminal: Terminal): ProgressView {
  const view = terminal.errIsTty ? new LiveProgress(terminal) : new PlainProgress(terminal);
  return {
    // `up` prints its own message when the cluster is ready.
    show: event => (event.step === 'ready' && event.state === 'done' ? undefined : view.show(event)),
    end: () => view.end(),
  };
}

/** Prints a line when a step begins and when it ends, and an occasional progress line in between. */
class PlainProgress implements ProgressView {
  readonly #terminal: Terminal;
  #printedAtMs = performance.now();

  constructor(terminal: Terminal) {
    this.#terminal = terminal;
  }

  show(event: ProgressEvent): void {
    const nowMs = performance.now();
    if (event.state === 'progress' && nowMs - this.#printedAtMs < PLAIN_INTERVAL_MS) return;
    this.#printedAtMs = nowMs;
    const label = { begin: '..', progress: '..', done: 'ok', warning: 'warning:', failed: 'FAILED' }[event.state];
    const text = event.bytesTotal
      ? `${event.message}, ${formatCopyProgress({ bytesDone: 0, bytesTotal: null, ...event })}`
      : event.message;
    this.#terminal.err(`${label} ${text}\n`);
  }

  end(): void {}
}

/** Redraws running steps at the bottom of the terminal. Finished steps scroll up above them. */
class LiveProgress implements ProgressView {
  readonly #terminal: Terminal;
  readonly #runningSteps = new Map<string, ProgressEvent>();
  #timer: NodeJS.Timeout | null = null;
  #frame = 0;
  #drawnLines = 0;

  constructor(terminal: Terminal) {
    this.#terminal = terminal;
  }

  show(event: ProgressEvent): void {
    const key = `${event.member ?? ''}/${event.step}`;
    if (event.state === 'begin' || event.state === 'progress') this.#runningSteps.set(key, event);
    else {
      this.#runningSteps.delete(key);
      this.#erase();
      this.#terminal.err(`${finishedLine(event, this.#terminal)}\n`);
    }
    this.#draw();
    if (this.#runningSteps.size > 0) this.#timer ??= setInterval(() => this.#draw(), SPINNER_FRAME_MS);
    else this.#stopTimer();
  }

  end(): void {
    this.#stopTimer();
    this.#erase();
    this.#runningSteps.clear();
  }

  #stopTimer(): void {
    if (this.#timer) clearInterval(this.#timer);
    this.#timer = null;
  }

  #erase(): void {
    if (this.#drawnLines > 0) this.#terminal.err(`\u001b[${this.#drawnLines}A\u001b[J`);
    this.#drawnLines = 0;
  }

  #draw(): void {
    this.#erase();
    this.#frame = (this.#frame + 1) % SPINNER_FRAMES.length;
    const width = this.#terminal.columns() - 1;
    const { cyan } = this.#terminal.errColors;
    for (const event of this.#runningSteps.values()) {
      // Truncate the text to the terminal's width, because a wrapped line would not be erased completely.
      const text = formatProgressStep(event).slice(0, width - 2);
      this.#terminal.err(`${cyan(SPINNER_FRAMES[this.#frame]!)} ${text}\n`);
      this.#drawnLines += 1;
    }
  }
}

function finishedLine(event: ProgressEvent, { errColors }: Terminal): string {
  if (event.state === 'warning') return `${errColors.yellow('!')} ${event.message}`;
  return event.state === 'done' ? `${errColors.green('✓')} ${event.message}` : `${errColors.red('✗')} ${event.message}`;
}

/** Formats a running step, with a progress bar if its total size is known. */
export function formatProgressStep({ message, bytesDone, bytesTotal = 0, elapsedMs = 0 }: ProgressEvent): string {
  if (bytesDone === undefined) return message;
  const progress = formatCopyProgress({ bytesDone, bytesTotal, elapsedMs });
  if (!bytesTotal) return `${message}  ${progress}`;
  const fraction = Math.min(1, bytesDone / bytesTotal);
  const filled = Math.round(fraction * BAR_WIDTH);
  const bar = '█'.repeat(filled) + '░'.repeat(BAR_WIDTH - filled);
  return `${message}  ${bar} ${progress}`;
}
