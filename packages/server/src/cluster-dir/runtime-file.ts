// The runtime file, through which CLI commands find the address and the token of the running supervisor or member
// service.

import { objectShape, parseJsonWithShape } from '@understudy/core/cluster';
import { nullIfThrows } from '@understudy/os';
import { existsSync, readFileSync, rmSync } from '@understudy/os/fs';
import { writeFileDurably } from '@understudy/store';

/** The information that a CLI command needs to reach the running supervisor or member service. */
export interface RuntimeFileContents {
  readonly pid: number;
  readonly http: {
    readonly host: string;
    readonly port: number;
    /** The path of the CA certificate for HTTPS. Absent for plain HTTP. */
    readonly ca?: string;
  };
  readonly router: { readonly host: string; readonly port: number };
  readonly token: string;
  readonly startedAtMs: number;
}

const ADDRESS = objectShape({ host: 'string', port: 'number' });
const SHAPE = objectShape({ pid: 'number', http: ADDRESS, router: ADDRESS, token: 'string', startedAtMs: 'number' });

export async function writeRuntimeFile(path: string, info: RuntimeFileContents): Promise<void> {
  await writeFileDurably(path, `${JSON.stringify(info, null, 2)}\n`, 0o600);
}

/** Returns null if the file is missing or unreadable. */
export function readRuntimeFile(path: string): RuntimeFileContents | null {
  if (!existsSync(path)) return null;
  return nullIfThrows(() => parseJsonWithShape<RuntimeFileContents>(readFileSync(path, 'utf8'), SHAPE));
}

export function removeRuntimeFile(path: string): void {
  rmSync(path, { force: true });
}
