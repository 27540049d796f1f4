// Measures the memory of Understudy's processes, and the CPU time of a copy.

import { readdirSync, readFileSync } from 'node:fs';
import { dirname } from 'node:path';
import { readProcessTable } from '../../bench/lib/process-times.ts';
import { UNDERSTUDY_BIN } from '../support/cluster.ts';

const TICKS_PER_SECOND = 100;

/** Returns the CPU seconds of a process itself, and of its children that have exited. */
export function readCpuSeconds(pid: number): { readonly own: number; readonly children: number } {
  const { ticks, childTicks } = readProcessTable().get(pid)!;
  return { own: (ticks - childTicks) / TICKS_PER_SECOND, children: childTicks / TICKS_PER_SECOND };
}

/** Returns a map that is kept up to date with the peak resident size in MB of each of this checkout's programs. */
export function watchPeakMemory(): ReadonlyMap<string, number> {
  const peaks = new Map<string, number>();
  const prefix = `${dirname(dirname(UNDERSTUDY_BIN))}/`;
  const sample = (pid: number): void => {
    const program = readProcFile(pid, 'cmdline')
      .split('\0')
      .find(word => word.startsWith(prefix))
      ?.slice(prefix.length);
    if (program === undefined) return;
    const kilobytes = Number(/^VmHWM:\s+(\d+)/m.exec(readProcFile(pid, 'status'))?.[1] ?? 0);
    peaks.set(program, Math.max(peaks.get(program) ?? 0, Math.round(kilobytes / 1024)));
  };
  setInterval(() => readdirSync('/proc').map(Number).filter(Boolean).forEach(sample), 2000).unref();
  return peaks;
}

/** Returns an empty text if the process has exited. */
function readProcFile(pid: number, name: string): string {
  try {
    return readFileSync(`/proc/${pid}/${name}`, 'utf8');
  } catch {
    return '';
  }
}
