// The rows of the table of conditions that the archiver raises.

import { type Alarms, defineAlarms, NOT_AFFECTED } from './condition.ts';

const ROWS = {
  'archive-failing': {
    problem: 'WAL archiving is failing.',
    effect: `${NOT_AFFECTED} Point-in-time recovery cannot reach the commits made since it began to fail.` as string,
    remedy:
      'Repair the storage of the archive. The servers keep their WAL until then, up to max_slot_wal_keep_size; beyond that, the archive gets a gap.',
    cleared: 'WAL archiving works again.',
  },
  'archive-unrestorable': {
    problem: 'A restore from the archive may fail, although WAL is being archived.',
    effect: `${NOT_AFFECTED} Do not rely on the backups until this alarm ends.` as string,
    remedy:
      'If the alarm stays, remove the cause. A missing or failed base backup is retried every minute. A failed test restore is retried within a minute, and then every hour; every minute if it could not reach the archive.',
    cleared: 'The archive can be restored again.',
  },
  'backups-failing': {
    problem: 'The base backup has failed at least twice in a row.',
    effect:
      `${NOT_AFFECTED} A restore still works from an earlier backup, but takes longer and longer, and the archive grows.` as string,
    remedy: 'Remove the cause. The backup is retried every minute.',
    cleared: 'A base backup has succeeded.',
    isFoundLate: true,
  },
  'cleanup-failing': {
    problem: 'Expired backups or WAL cannot be deleted from the archive.',
    effect: `${NOT_AFFECTED} Backups and restores go on, but the archive grows.` as string,
    remedy:
      'Give Understudy the right to delete in the archive. If you withhold it on purpose, run `understudy config set backups.cleanup false`. The cleanup is retried within an hour.',
    cleared: 'The cleanup of the archive no longer fails.',
    isFoundLate: true,
  },
  'archive-refused': {
    problem:
      'WAL archiving has stopped, because the archive may belong to another cluster, or to another copy of this cluster.',
    effect:
      `${NOT_AFFECTED} New commits are not backed up. Understudy writes nothing to the archive, so that the backups in it stay usable.` as string,
    remedy:
      'To keep the data that this cluster has now, start it with a new archive location in --backups-to or `backups.to` (`none` for no archive). To get the data that is in the archive, restore it with `understudy up --data NEW --from ARCHIVE`.',
    cleared: 'WAL archiving works again.',
  },
} as const;

export const ARCHIVE_ALARMS: Alarms<typeof ROWS> = defineAlarms(ROWS, { source: 'archiver', guide: 'backups' });
