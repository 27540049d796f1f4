// Declares the flags of settings, with the descriptions, choices and defaults of the table of settings.

import { SETTINGS, type SettingKey, toFlagName } from '@understudy/core/cluster';
import type { Command } from 'commander';

/** For each setting, the name of its flag's argument in the help. */
type SettingFlags = { readonly [Key in SettingKey]?: string };

/** The flags of every command that runs a router. */
export const ROUTER_FLAGS: SettingFlags = {
  port: 'port',
  host: 'address',
  httpPort: 'port',
  httpHost: 'address',
  consistency: 'level',
  'tls.mode': 'mode',
  'tls.cert': 'file',
  'tls.key': 'file',
  'tls.clientCa': 'file',
};

export function addSettingFlags(command: Command, flags: SettingFlags): Command {
  for (const [key, argument] of Object.entries(flags)) {
    const { type, default: value, description } = SETTINGS[key as SettingKey];
    const text = description
      .replace(/^./, first => first.toLowerCase())
      .replace('null:', 'Default:')
      .replace(/\.$/, '');
    const choices = Array.isArray(type) ? `${type.join(', ')}; ` : '';
    command.option(`${toFlagName(key)} <${argument}>`, value === null ? text : `${text} (${choices}default: ${value})`);
  }
  return command;
}
