// Lays out text tables and wraps text to the width of the terminal.

export interface TableColumn<Row> {
  readonly title: string;
  readonly align: 'left' | 'right';
  /** If the table is too wide, columns with the highest value are dropped first. Columns with 0 are never dropped. */
  readonly dropPriority: number;
  readonly cell: (row: Row) => string;
  /** Colours a padded cell. */
  readonly colorize?: (row: Row, text: string) => string;
}

const GAP = '  ';

/**
 * Returns the lines of a table, starting with the header. If the table is wider than `width`, columns are dropped
 * according to their `dropPriority`.
 */
export function formatTable<Row>(
  rows: readonly Row[],
  columns: readonly TableColumn<Row>[],
  width: number,
): readonly string[] {
  let visibleColumns = columns.map(column => ({
    column,
    width: Math.max(column.title.length, ...rows.map(row => column.cell(row).length)),
  }));
  while (lineWidth(visibleColumns) > width) {
    const highest = Math.max(...visibleColumns.map(({ column }) => column.dropPriority));
    if (highest === 0) break;
    visibleColumns = visibleColumns.filter(({ column }) => column.dropPriority !== highest);
  }
  const pad = (text: string, { column, width }: (typeof visibleColumns)[number]): string =>
    column.align === 'left' ? text.padEnd(width) : text.padStart(width);
  const titles = visibleColumns.map(sizedColumn => pad(sizedColumn.column.title, sizedColumn)).join(GAP);
  const lines = rows.map(row =>
    visibleColumns
      .map(sizedColumn => {
        const text = pad(sizedColumn.column.cell(row), sizedColumn);
        return sizedColumn.column.colorize ? sizedColumn.column.colorize(row, text) : text;
      })
      .join(GAP),
  );
  return [titles.trimEnd(), ...lines.map(line => line.trimEnd())];
}

function lineWidth(visibleColumns: readonly { readonly width: number }[]): number {
  return visibleColumns.reduce((sum, { width }) => sum + width, 0) + GAP.length * (visibleColumns.length - 1);
}

const SPACE_OUTSIDE_BACKTICKS = / (?=(?:[^`]*`[^`]*`)*[^`]*$)/;

/**
 * Wraps text at spaces into lines of at most `width` characters. A longer word gets a line of its own. A command in
 * backticks counts as one word, so that it can be copied.
 */
export function wrapText(text: string, width: number): readonly string[] {
  const lines: string[] = [];
  let line = '';
  for (const word of text.split(SPACE_OUTSIDE_BACKTICKS)) {
    if (line !== '' && line.length + 1 + word.length > width) {
      lines.push(line);
      line = word;
    } else line = line === '' ? word : `${line} ${word}`;
  }
  return [...lines, line];
}
