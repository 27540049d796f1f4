// Locates the entry points of Understudy's child processes and worker threads.

/**
 * Returns the URL of a program such as `proxy/main`. The URL points to the same kind of file that this process runs
 * from: a bundled file (see build.mjs), a TypeScript source file, or a compiled module.
 */
export function programUrl(program: string): URL {
  if (import.meta.url.includes('/dist/bundle/'))
    return new URL(`./${program.replaceAll('/', '-')}.js`, import.meta.url);
  return new URL(`./${program}${import.meta.url.endsWith('.ts') ? '.ts' : '.js'}`, import.meta.url);
}
