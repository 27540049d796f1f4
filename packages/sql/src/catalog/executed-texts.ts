// Follows texts from function to function, to find the calls that lead a text to an EXECUTE (see text-flow.ts).

import type { CatalogIndex } from './catalog-index.ts';
import type { DynamicCommands } from './dynamic-sql.ts';
import { type Origins, type PassedText, UNSEEN } from './text-flow.ts';

/** Knows which of its texts each function of a database executes, itself or through others. */
export class ExecutedTexts {
  readonly #index: CatalogIndex;
  /** Has only the functions that execute a parameter or an unseen text. */
  readonly #origins = new Map<DynamicCommands, Origins>();

  constructor(index: CatalogIndex) {
    this.#index = index;
    const callers = new Map<string, (readonly [name: string, code: DynamicCommands])[]>();
    const changedNames: string[] = [];
    for (const { name, analysis } of index.functions.values()) {
      if (analysis === null) continue;
      for (const { callee } of analysis.passedTexts) callers.getOrInsert(callee, []).push([name, analysis]);
      if (analysis.executedOrigins.size === 0) continue;
      this.#origins.set(analysis, analysis.executedOrigins);
      changedNames.push(name);
    }
    for (const callee of changedNames)
      for (const [name, code] of callers.get(callee) ?? []) {
        const origins = new Set(this.#origins.get(code));
        const { size } = origins;
        for (const text of code.passedTexts)
          if (text.callee === callee && this.isExecuted(text)) for (const origin of text.origins) origins.add(origin);
        if (origins.size === size) continue;
        this.#origins.set(code, origins);
        changedNames.push(name);
      }
  }

  /** Returns true if a function of that name, in any schema, may execute the argument. */
  isExecuted({ callee, position }: Omit<PassedText, 'origins'>): boolean {
    return this.#index.functions
      .named(callee)
      .some(
        ({ analysis }) =>
          analysis !== null &&
          (position === null || analysis.hasShiftedParameters
            ? this.executesParameter(analysis)
            : this.#origins.get(analysis)?.has(position) === true),
      );
  }

  /** Returns true if the code calls a function that executes an argument. */
  isCalledBy({ calledNames }: { readonly calledNames: ReadonlySet<string> }): boolean {
    return calledNames.values().some(callee => this.isExecuted({ callee, position: null }));
  }

  executesParameter(code: DynamicCommands): boolean {
    return [...(this.#origins.get(code) ?? [])].some(origin => origin !== UNSEEN);
  }

  executesUnseenText(code: DynamicCommands): boolean {
    return this.#origins.get(code)?.has(UNSEEN) === true;
  }
}
