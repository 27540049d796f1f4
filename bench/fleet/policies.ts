// The load-balancing policies that the fleet simulation compares.

import {
  chooseServer,
  type ReplicaState,
  type RouterView,
  type SessionConsistencyState,
} from '@understudy/core/routing';

export type PolicyDecision =
  | { readonly kind: 'replica'; readonly replica: ReplicaState }
  | { readonly kind: 'primary' }
  | { readonly kind: 'wait'; readonly for: 'probe' | 'replay' };

/** Chooses a server for a read whose session has already seen the position `seen`. */
export interface Policy {
  choose(session: SessionConsistencyState, seen: bigint, waitedMs: number, nowMs: number): PolicyDecision;
}

export const POLICY_NAMES = ['understudy', 'random', 'round-robin', 'least-connections'] as const;
export type PolicyName = (typeof POLICY_NAMES)[number];

/**
 * The baseline policies are given the session's required position for free, whereas Understudy has to probe for it, so
 * that only the balancing is compared. They wait indefinitely for a fresh replica.
 */
export const POLICIES: Readonly<Record<PolicyName, (view: RouterView, random: () => number) => Policy>> = {
  understudy: (view, random) => ({
    choose(session, _seen, waitedMs, nowMs): PolicyDecision {
      const choice = chooseServer(
        view,
        { destination: 'replica', preference: 'auto', level: { kind: 'session' }, waitedMs },
        session,
        nowMs,
        random,
      );
      switch (choice.kind) {
        case 'replica':
          return choice;
        case 'primary':
          return { kind: 'primary' };
        case 'wait-probe':
          return { kind: 'wait', for: 'probe' };
        case 'wait-replay':
        case 'hold':
          return { kind: 'wait', for: 'replay' };
        case 'error':
          throw new Error(choice.reason);
        default:
          return choice satisfies never;
      }
    },
  }),
  random: (view, random) => firstFresh(view, () => Math.floor(random() * view.candidates.length)),
  'round-robin': view => {
    let turn = 0;
    return firstFresh(view, () => turn++ % view.candidates.length);
  },
  'least-connections': view => ({
    choose(_session, seen): PolicyDecision {
      let best: ReplicaState | null = null;
      for (const replica of view.candidates) {
        if (replica.position.lsn >= seen && (best === null || replica.inFlight < best.inFlight)) best = replica;
      }
      return best === null ? { kind: 'wait', for: 'replay' } : { kind: 'replica', replica: best };
    },
  }),
};

/** Returns a policy that uses the first fresh replica among those that `propose` suggests. */
function firstFresh({ candidates }: RouterView, propose: () => number): Policy {
  return {
    choose(_session, seen): PolicyDecision {
      for (let i = 0; i < candidates.length; i++) {
        const replica = candidates[propose()] as ReplicaState;
        if (replica.position.lsn >= seen) return { kind: 'replica', replica };
      }
      return { kind: 'wait', for: 'replay' };
    },
  };
}
