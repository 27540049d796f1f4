// Formats the differences that the differential test finds.

import { type Difference, printScenario, type Scenario } from './scenario.ts';

const MAX_LINES = 40;

/** Formats the step followed by both sides' responses. */
export function formatDifference({ step, plain, router, route }: Difference): string {
  const lines = (side: string, response: readonly string[]): string[] =>
    response.slice(0, MAX_LINES).map(line => `  ${side}  ${line}`);
  return [
    step,
    ...lines('plain ', plain),
    ...lines('router', router),
    ...(route === '' ? [] : [`  route   ${route}`]),
  ].join('\n');
}

/** Formats a Markdown page with the script that reproduces a difference. */
export function formatDifferenceReport(
  kind: string,
  scenario: Scenario,
  difference: Difference,
  wasReproduced: boolean,
): string {
  const caveat = wasReproduced ? '' : ' It was not seen again in the last run: what is below is from the first.';
  return `# ${kind}

Seed ${scenario.seed}. Run it by hand: save the script and \`npm run check -- twin --script FILE\`.${caveat}

    ${printScenario(scenario).replaceAll('\n', '\n    ')}

Answers to the last step:

    ${formatDifference(difference).replaceAll('\n', '\n    ')}
`;
}

export const reportFileName = (kind: string, seed: number): string =>
  `${kind.replace(/[^A-Za-z0-9]+/g, '-').replace(/^-|-$/g, '')}-${seed}.md`;
