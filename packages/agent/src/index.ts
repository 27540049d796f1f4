// What the supervisor and the commands need of the agent: its messages and its files. The program is main.ts.

export { openMachineFiles, serveMachineFiles } from './machine-files.ts';
export { type AgentOptions, type MessageFromAgent, type MessageToAgent } from './messages.ts';
export { MAX_VERSION_REPORT_DELAY_MS } from './monitoring/settings-monitor.ts';
export { prepareServerSpec } from './server-spec.ts';
export { readLastRunVersion } from './state/installed-binaries.ts';
export { PromisedTermFile } from './state/promise-file.ts';
