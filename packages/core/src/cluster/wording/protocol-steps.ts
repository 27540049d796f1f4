// The messages of the election protocol's own steps. Only verbose events show them, so they alone may use the
// protocol's vocabulary (see docs/glossary.md).

import type { MemberId } from '../member.ts';

export function describePromise(term: number): string {
  return `Term ${term} was proposed: promise to reject WAL from older terms.`;
}

export function describeElectionResult(winner: MemberId, term: number, justification: string): string {
  return `${winner} is elected for term ${term}: it has the newest WAL of the candidates, and ${justification}.`;
}
