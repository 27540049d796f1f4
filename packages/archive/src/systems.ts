// Divides an archive among the systems (PostgreSQL system identifiers) that a cluster has had. A major upgrade creates
// a new system, whose WAL cannot continue the old one's. The first system's objects are at the top of the archive, and
// those of each later one are in `systems/ID/`. An object in `periods/` says from when on a system was the cluster's.

import { type ArchiveStorage, POSITION_FILE, wrapStorage } from './storage/storage.ts';

const PERIOD_NAME = /^periods\/(\d+)-(\d+)$/;

/** Returns the system that the cluster had at `atMs`, or null if no upgrade had happened by then. */
export async function findSystemAt(storage: ArchiveStorage, atMs: number): Promise<string | null> {
  const [objects, folders] = await Promise.all([storage.list('periods/'), storage.listChildren('systems/')]);
  const recorded = objects.flatMap(({ name }) => {
    const [, sinceMs, systemId] = PERIOD_NAME.exec(name) ?? [];
    return systemId === undefined ? [] : [{ sinceMs: Number(sinceMs), systemId }];
  });
  // Without this, the loss of a period's object would make the data from before the upgrade pass for the newest.
  for (const systemId of folders.flatMap(folder => /^(\d{1,20})\/$/.exec(folder)?.[1] ?? [])) {
    if (recorded.some(period => period.systemId === systemId)) continue;
    // The identifier's upper half is the time of initdb in seconds (BootStrapXLOG in xlog.c).
    if ((await storage.listChildren(`systems/${systemId}/`)).includes(POSITION_FILE))
      recorded.push({ sinceMs: Number(BigInt(systemId) >> 32n) * 1000, systemId });
  }
  const periods = recorded.filter(({ sinceMs }) => sinceMs <= atMs);
  return periods.toSorted((a, b) => a.sinceMs - b.sinceMs).at(-1)?.systemId ?? null;
}

/** Returns the name of the object that records the start of a period. */
export const periodObjectName = (sinceMs: number, systemId: string): string => `periods/${sinceMs}-${systemId}`;

/** Returns the part of the storage that holds a later system's objects. */
export function storageOfSystem(storage: ArchiveStorage, systemId: string): ArchiveStorage {
  return wrapStorage(storage, {}, `systems/${systemId}/`);
}
