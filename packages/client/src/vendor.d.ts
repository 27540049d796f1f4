// Type declarations for pg internals that its own type definitions omit.

/** pg's conversion of parameter values to their wire form. */
declare module 'pg/lib/utils.js' {
  const utils: { prepareValue(value: unknown): unknown };
  export default utils;
}
