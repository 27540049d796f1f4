// A marker file that protects against a promotion that was interrupted by a crash of the agent.

import { join } from 'node:path';
import { isAccessible } from '@understudy/os';
import { rm } from '@understudy/os/fs';
import { writeFileDurably } from '@understudy/store';

/**
 * Marks a promotion that has started and is not known to have finished. PostgreSQL may still complete such a promotion
 * later, after this member has voted in another election. To prevent that, an agent that finds the marker at startup
 * kills PostgreSQL before publishing its first report.
 */
export class PromotionMarker {
  readonly #path: string;

  constructor(memberDirectory: string) {
    this.#path = join(memberDirectory, 'promoting.json');
  }

  async exists(): Promise<boolean> {
    return await isAccessible(this.#path);
  }

  /** The marker is on disk when this resolves. */
  async write(term: number): Promise<void> {
    await writeFileDurably(this.#path, `${JSON.stringify({ term })}\n`);
  }

  async remove(): Promise<void> {
    await rm(this.#path, { force: true });
  }
}
