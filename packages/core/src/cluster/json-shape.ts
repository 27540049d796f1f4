// Checks JSON of another version in the processes that do not load zod: agents, proxies and most commands.

/** The keywords of JSON Schema that describe structure. `enum` is left out, because a newer version may add values. */
export interface JsonShape {
  readonly type?: string | readonly string[] | undefined;
  readonly properties?: Readonly<Record<string, JsonShape | undefined>> | undefined;
  readonly required?: readonly string[] | undefined;
  /** The value `false` is ignored, because a newer version may add fields. */
  readonly additionalProperties?: JsonShape | boolean | undefined;
  readonly items?: JsonShape | undefined;
  readonly anyOf?: readonly JsonShape[] | undefined;
}

/** Returns the shape of an object that has all these fields. A string is the name of a type. */
export function objectShape(fields: Readonly<Record<string, JsonShape | string>>): JsonShape {
  const entries = Object.entries(fields).map(([name, type]) => [name, typeof type === 'string' ? { type } : type]);
  return { type: 'object', required: Object.keys(fields), properties: Object.fromEntries(entries) };
}

/** Returns the path of the first part of the value that is missing or has another type, or null if there is none. */
export function findShapeMismatch(shape: JsonShape, value: unknown): readonly string[] | null {
  const { type, properties = {}, required = [], additionalProperties, items, anyOf } = shape;
  if (anyOf?.every(each => findShapeMismatch(each, value) !== null)) return [];
  // JSON writes a number that is not finite as null.
  const actual = value === null ? ['null', 'number'] : [Array.isArray(value) ? 'array' : typeof value];
  if (type !== undefined && ![type].flat().some(each => actual.includes(each === 'integer' ? 'number' : each)))
    return [];
  if (typeof value !== 'object' || value === null) return null;
  const missing = required.find(name => !(name in value));
  if (missing !== undefined) return [missing];
  for (const [name, field] of Object.entries(value)) {
    const fieldShape = items ?? properties[name] ?? additionalProperties;
    const path = typeof fieldShape === 'object' ? findShapeMismatch(fieldShape, field) : null;
    if (path !== null) return [name, ...path];
  }
  return null;
}

/** Parses JSON whose type `T` the shape describes. Throws `SyntaxError`, or a `RangeError` that names the field. */
export function parseJsonWithShape<T>(text: string, shape: JsonShape): T {
  const value: T = JSON.parse(text);
  const path = findShapeMismatch(shape, value);
  if (path !== null) throw new RangeError(`${path.join('.') || 'the document'} is missing or has another form`);
  return value;
}
