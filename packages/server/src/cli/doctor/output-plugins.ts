// The `doctor` check that a running cluster may load the output plugins of its logical slots.

import { queryOnce } from '@understudy/postgres/client';
import { parseConnectionUrl } from '../client/run-program.ts';
import { connectToApi, resolvePostgresTlsOptions } from '../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';
import { errorMessage } from '../output/failure.ts';
import { type DoctorResult, passedResult, warningResult } from './check.ts';

const TIMEOUT_MS = 10_000;

/** A server that lacks the setting gets its default with the next minor upgrade. */
const UNLISTED_SQL = `SELECT slot_name, plugin FROM pg_replication_slots WHERE slot_type = 'logical' AND plugin::text NOT IN (
  SELECT btrim(name, ' "') FROM unnest(string_to_array(coalesce(current_setting('output_plugin_libraries', true), 'pgoutput, test_decoding'), ',')) name)
  ORDER BY 1`;

export async function checkOutputPlugins(context: CommandContext, options: CommonCliOptions): Promise<DoctorResult> {
  try {
    const api = await connectToApi(context, options, 'doctor');
    const login = parseConnectionUrl(await api.connectionUrl('agent'));
    const endpoint = { ...login, tls: await resolvePostgresTlsOptions(context, options, 'doctor') };
    const [slots = []] = await queryOnce(endpoint, { timeoutMs: TIMEOUT_MS }, UNLISTED_SQL);
    if (slots.length === 0) return passedResult('slot plugins', 'no logical slot uses a plugin that is not listed');
    const list = slots.map(({ slot_name, plugin }) => `${plugin} (slot ${slot_name})`).join(', ');
    return warningResult(
      'slot plugins',
      `output_plugin_libraries does not list ${list}`,
      'Add the plugin with `understudy config set`. If your PostgreSQL lacks that setting, do so after the next minor upgrade.',
    );
  } catch (error) {
    return warningResult('slot plugins', `not checked: ${errorMessage(error)}`, 'See `understudy status`.');
  }
}
