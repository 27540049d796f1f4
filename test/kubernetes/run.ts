// Runs the steps in order, and keeps the pods' logs if one fails.

import { fileURLToPath } from 'node:url';
import { CHANGE_STEPS } from './change-steps.ts';
import { DECLARATION_STEPS } from './declaration-steps.ts';
import { FAILURE_STEPS } from './failure-steps.ts';
import { applyTemplate, install, reinstall, restore, runImageAlone } from './install-steps.ts';
import { sh } from './kubectl.ts';

const ROOT = fileURLToPath(new URL('../..', import.meta.url));

export const STEPS: Readonly<Record<string, () => Promise<void>>> = {
  install,
  ...DECLARATION_STEPS,
  ...CHANGE_STEPS,
  ...FAILURE_STEPS,
  reinstall,
  restore,
  template: applyTemplate,
  'image-alone': runImageAlone,
};

export async function runSteps(names: readonly string[]): Promise<void> {
  await sh('ln -sfn "$ROOT/packaging" packaging', { ROOT });
  try {
    for (const name of names) {
      console.log(`${new Date().toISOString()} ${name}`);
      await STEPS[name]!();
    }
    console.log(`All ${names.length} steps passed.`);
  } catch (error) {
    await sh(
      `rm -rf "$OUT"; mkdir -p "$OUT"; kubectl get pods,events -o wide >"$OUT/objects.txt"
      cp -r node*/var/log/pods/* "$OUT" || true; cp -r --parents volumes/*/data/understudy/log "$OUT" || true`,
      { OUT: `${ROOT}test-results/kubernetes` },
    );
    console.error('The logs are in test-results/kubernetes.');
    throw error;
  }
}
