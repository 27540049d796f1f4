// Lets a test do less in the quick tier than in `npm run test:full`.

/** Returns the value for the running tier, such as a number of seeds or a list of cases. */
export function byTier<T>(values: { readonly quick: T; readonly full: T }): T {
  return process.env['TEST_TIER'] === 'quick' ? values.quick : values.full;
}
