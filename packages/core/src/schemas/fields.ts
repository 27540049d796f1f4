// Helpers for the schemas of data that another version of Understudy may have written.

import * as z from 'zod';

/** A schema for each field of `T`. The schema of an optional field must be optional too. */
type FieldSchemas<T> = {
  [Key in keyof T]-?: undefined extends T[Key] ? z.ZodOptional<z.ZodType<T[Key]>> : z.ZodType<T[Key]>;
};

/**
 * Does not compile unless the fields are exactly those of `T`. The types cannot be inferred from the schemas instead,
 * because `isolatedDeclarations` forbids that for exports, and the OpenAPI description is generated from them.
 */
export const objectOf = <T>(fields: FieldSchemas<T>): z.ZodType<T> =>
  z.looseObject(fields) as z.ZodType as z.ZodType<T>;

/** Returns one line that says why a value could not be parsed. For a `ZodError`, it names the first wrong field. */
export function describeParseError(error: unknown): string {
  const issue = error instanceof z.ZodError ? error.issues[0] : undefined;
  if (issue) return `${issue.path.join('.') || 'the document'}: ${issue.message}`;
  return error instanceof Error ? error.message : String(error);
}
