// Decides whether a database can return to its snapshot in place, and by which changes.

/** Beyond this many rows, a copy of a small database is quicker than their deletion and its replay. */
export const MAX_CHANGED_ROWS = 20_000;

/** A table, a materialized view or a system catalog, as the snapshot has it. `name` is quoted and qualified. */
export interface SavedTable {
  readonly kind: 'table';
  readonly name: string;
  readonly rowCount: number;
  /** False if DELETE and INSERT are impossible, or would have further effects. */
  readonly isWritable: boolean;
  /** The columns that INSERT can set, and all rows as an array's text. Absent if the rows were not kept. */
  readonly contents?: { readonly columns: string; readonly rows: string };
}

export interface SavedSequence {
  readonly kind: 'sequence';
  readonly name: string;
  /** The arguments of `setval`, such as `1,false`. */
  readonly position: string;
  /** False if backends cache its values, which they would hand out after the reset. */
  readonly isWritable: boolean;
}

export type SavedRelation = SavedTable | SavedSequence;

/** A relation as it is now. `newRows` were inserted or updated after the snapshot, and `oldRows` were not. */
export interface RelationState {
  readonly oldRows: number;
  readonly newRows: number;
  /** A sequence's position, or the lowest ctid of a table's new rows. */
  readonly position: string | null;
}

interface GrownTable {
  readonly name: string;
  readonly firstNewRow: string;
}

export interface ResetPlan {
  /** These tables have all rows of the snapshot, and further ones. */
  readonly grown: readonly GrownTable[];
  /** These tables have lost rows of the snapshot, at least until an earlier reset wrote them again. */
  readonly rewritten: readonly Required<SavedTable>[];
  readonly sequences: readonly SavedSequence[];
}

/** Returns the plan for these relations, or why the database must be copied. */
export function planReset(relations: readonly (readonly [SavedRelation, RelationState])[]): ResetPlan | string {
  const [grown, rewritten, sequences]: [GrownTable[], Required<SavedTable>[], SavedSequence[]] = [[], [], []];
  let changedRows = 0;
  for (const [saved, { oldRows, newRows, position }] of relations) {
    const hasOldState = saved.kind === 'table' ? oldRows === saved.rowCount : position === saved.position;
    if (hasOldState && newRows === 0) continue;
    if (!saved.isWritable) return `${saved.name} has changed`;
    changedRows += newRows;
    if (saved.kind === 'sequence') sequences.push(saved);
    else if (hasOldState) grown.push({ name: saved.name, firstNewRow: position! });
    else if (saved.contents === undefined) return `rows of the snapshot have changed in ${saved.name}`;
    else {
      rewritten.push({ ...saved, contents: saved.contents });
      changedRows += oldRows;
    }
  }
  return changedRows > MAX_CHANGED_ROWS
    ? `more than ${MAX_CHANGED_ROWS} rows have changed`
    : { grown, rewritten, sequences };
}
