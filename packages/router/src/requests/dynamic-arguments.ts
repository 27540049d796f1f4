// Finds the settings that a request's own strings change if a function executes them (sql/src/catalog/dynamic-sql.ts).

import {
  type CatalogSnapshot,
  findNamesInText,
  listMentionedSettings,
  tokenizeSql,
  toPattern,
  traceTexts,
  UNNAMED_SETTING,
  UNSEEN,
} from '@understudy/sql';

/** A longer text counts as unseen, because tracing it would take too much time and memory. */
export const MAX_TRACED_BYTES: number = 64 * 1024;
/** Once the texts are this long in total, further ones count as unseen. */
const MAX_KEPT_CHARACTERS = 2 * MAX_TRACED_BYTES;
/** With more arguments, the requests count as executing an unseen text. */
const MAX_ARGUMENTS = 2_000;

/** The parts of an argument in a query's text. A number is that of a parameter, and null is an unseen part. */
export interface TracedArgument {
  readonly callee: string;
  readonly position: number | null;
  readonly parts: readonly (string | number | null)[];
}

/** Returns the arguments of these functions that may contain text. `sql` is null if it is too long. */
export function traceArguments(sql: string | null, callees: readonly string[]): readonly TracedArgument[] {
  if (sql === null) return callees.map(callee => ({ callee, position: null, parts: [null] }));
  const tokens = tokenizeSql(sql);
  const toPart = (at: number): string | number | null => {
    if (at === UNSEEN) return null;
    return tokens[at]!.text === '$' && tokens[at + 1]?.kind === 'number'
      ? Number(tokens[at + 1]!.text)
      : toPattern(tokens, at);
  };
  return traceTexts(tokens, { language: 'request' })
    .passed.filter(({ callee }) => callees.includes(callee))
    .map(({ callee, position, origins }) => ({ callee, position, parts: [...origins].map(toPart) }));
}

interface Argument extends Omit<TracedArgument, 'parts'> {
  /** Null if one of them is unseen. */
  texts: Set<string> | null;
}

/**
 * Collects what requests pass to user-defined functions. It covers all of them, because the router may learn only later
 * that one executes its argument.
 */
export class DynamicArguments {
  readonly #arguments = new Map<string, Argument>();
  #characters = 0;
  #isComplete = true;

  /** @param getParameter Returns the value of `$n`, or null if it is unseen. */
  add(traced: readonly TracedArgument[], getParameter: (n: number) => string | null): void {
    for (const each of traced)
      for (const part of each.parts) this.#addText(each, typeof part === 'number' ? getParameter(part) : part);
  }

  addAll(other: DynamicArguments): void {
    this.#isComplete &&= other.#isComplete;
    for (const each of other.#arguments.values()) for (const text of each.texts ?? [null]) this.#addText(each, text);
  }

  /** Returns the settings that the executed arguments may change, with `UNNAMED_SETTING` if one of them is unseen. */
  listSettings(catalog: CatalogSnapshot): readonly string[] {
    if (!this.#isComplete) return [UNNAMED_SETTING];
    const { executedTexts } = catalog;
    const listInText = (text: string): readonly string[] => {
      const { calls, words, executes } = findNamesInText(text);
      if (executes || calls.some(callee => executedTexts.isExecuted({ callee, position: null })))
        return [UNNAMED_SETTING];
      return [...listMentionedSettings(text), ...catalog.listSettingsBehindWords(words)];
    };
    return [...this.#arguments.values()]
      .filter(each => executedTexts.isExecuted(each))
      .flatMap(({ texts }) => (texts === null ? UNNAMED_SETTING : [...texts].flatMap(listInText)));
  }

  #addText({ callee, position }: Omit<TracedArgument, 'parts'>, text: string | null): void {
    const key = `${position} ${callee}`;
    this.#isComplete &&= this.#arguments.size < MAX_ARGUMENTS || this.#arguments.has(key);
    if (!this.#isComplete) return;
    const argument = this.#arguments.getOrInsert(key, { callee, position, texts: new Set() });
    if (argument.texts === null || (text !== null && argument.texts.has(text))) return;
    if (text === null || this.#characters + text.length > MAX_KEPT_CHARACTERS) argument.texts = null;
    else {
      this.#characters += text.length;
      argument.texts.add(text);
    }
  }
}
