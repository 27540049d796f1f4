// Formats a count with its noun.

/** Returns text such as `1 read` or `2,000 reads`. `noun` must have a plural that ends in a plain s. */
export const pluralize = (count: number, noun: string): string =>
  `${count.toLocaleString('en-US')} ${noun}${count === 1 ? '' : 's'}`;
