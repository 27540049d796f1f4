// Locates the entry points of Understudy's child processes and worker threads.

/**
 * Returns the URL of a program such as `proxy/main`: the bundled file (see build.mjs) if this process runs from the
 * bundle, the TypeScript source if it runs from source, and otherwise the compiled module.
 */
export function programUrl(program: string): URL {
  if (import.meta.url.includes('/dist/bundle/'))
    return new URL(`./${program.replaceAll('/', '-')}.js`, import.meta.url);
  return new URL(`./${program}${import.meta.url.endsWith('.ts') ? '.ts' : '.js'}`, import.meta.url);
}
