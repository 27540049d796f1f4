// Turns an alarm into an agent's decision. The alarm lasts for as long as `decideNextActions` keeps returning it.

import type { AgentDecision } from './action.ts';
import { AGENT_ALARMS, type AgentAlarmCode } from './conditions/agent-alarms.ts';
import { type AlarmDetails, formatAlarm } from './conditions/condition.ts';
import { createDecision } from './view-queries.ts';

export function createAlarmDecision(code: AgentAlarmCode, inputs: AlarmDetails = {}): AgentDecision {
  return createDecision({ kind: 'alarm', code }, formatAlarm(AGENT_ALARMS[code], inputs), inputs);
}
