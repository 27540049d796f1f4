// Formats the differences that the differential test finds.

import { type Difference, printScenario, type Scenario } from './scenario.ts';

const MOST_LINES = 40;

/** Formats the step followed by both sides' responses. */
export function tell({ step, plain, router, route }: Difference): string {
  const lines = (who: string, answer: readonly string[]): string[] => answer.slice(0, MOST_LINES).map(line => `  ${who}  ${line}`);
  return [step, ...lines('plain ', plain), ...lines('router', router), ...(route === '' ? [] : [`  route   ${route}`])].join('\n');
}

/** Formats a Markdown page with the script that reproduces a difference. */
export function report(kind: string, scenario: Scenario, difference: Difference, isSeenAgain: boolean): string {
  const certain = isSeenAgain ? '' : ' It was not seen again in the last run: what is below is from the first.';
  return `# ${kind}

Seed ${scenario.seed}. Run it by hand: save the script and \`npm run twin -- --script FILE\`.${certain}

    ${printScenario(scenario).replaceAll('\n', '\n    ')}

Answers to the last step:

    ${tell(difference).replaceAll('\n', '\n    ')}
`;
}

export const fileName = (kind: string, seed: number): string => `${kind.replace(/[^A-Za-z0-9]+/g, '-').replace(/^-|-$/g, '')}-${seed}.md`;
