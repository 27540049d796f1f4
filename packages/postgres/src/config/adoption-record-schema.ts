// The type and schema of adopted.json, in a module of their own so that only an adopted server's agent loads zod.

import * as z from 'zod';
import type { PreAdoptionSettings } from './settings.ts';

/**
 * The file locations and original configuration of an adopted server. The record is written to the member directory
 * before Understudy first changes the server, and is kept until `understudy cluster release`.
 */
export interface AdoptionRecord extends PreAdoptionSettings {
  readonly schema: 1;
  readonly dataDirectory: string;
  /** The paths of postgresql.conf and pg_hba.conf, which may be outside the data directory. */
  readonly configFile: string;
  readonly hbaFile: string;
  /** Debian's start.conf, which is set to `disabled` while the server is adopted. Null if there is none. */
  readonly startFile: string | null;
  /** The slot that the replica streamed from before its adoption. */
  readonly formerSlot: string | null;
  /** The contents of the configuration files before the adoption. */
  readonly originals: { readonly config: string; readonly hba: string; readonly auto: string };
}

const text = z.string();
export const adoptionRecordSchema: z.ZodType<AdoptionRecord> = z.strictObject({
  schema: z.literal(1),
  dataDirectory: text.min(1),
  configFile: text.min(1),
  hbaFile: text.min(1),
  listenAddresses: text,
  socketDirectories: z.array(text),
  maxWalSenders: z.number().int(),
  maxReplicationSlots: z.number().int(),
  commandLineSettings: z.record(text, text).optional(),
  startFile: text.nullable(),
  formerSlot: text.nullable(),
  originals: z.strictObject({ config: text, hba: text, auto: text }),
});
