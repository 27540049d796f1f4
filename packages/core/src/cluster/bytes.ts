// Parses and formats byte sizes with PostgreSQL's units.

const UNITS: Readonly<Record<string, number>> = { '': 1, b: 1, kb: 1024, mb: 1024 ** 2, gb: 1024 ** 3, tb: 1024 ** 4 };

const SIZE_PATTERN = /^(\d+(?:\.\d+)?)\s*(b|kb|mb|gb|tb)?$/i;

/**
 * Parses a size in PostgreSQL's notation: a number with B, kB, MB, GB or TB (powers of 1024), or bytes without a unit.
 * Returns null for anything else.
 */
export function parseBytes(text: string): number | null {
  const match = SIZE_PATTERN.exec(text.trim());
  if (!match) return null;
  const bytes = Number(match[1]) * UNITS[(match[2] ?? '').toLowerCase()]!;
  return Number.isSafeInteger(Math.round(bytes)) ? Math.round(bytes) : null;
}

/** Formats a size for display, with a number of at most four characters and a unit: `0 B`, `1.5 kB`, `24 MB`. */
export function formatBytes(bytes: number): string {
  const unitNames = ['B', 'kB', 'MB', 'GB', 'TB'];
  let value = bytes;
  let unitIndex = 0;
  while (value >= 1000 && unitIndex < unitNames.length - 1) {
    value /= 1024;
    unitIndex += 1;
  }
  return `${unitIndex === 0 || value >= 10 ? Math.round(value) : value.toFixed(1)} ${unitNames[unitIndex]}`;
}
