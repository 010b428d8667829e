import { describeRule } from "../../../server/ha/history_messages.ts";
import { copy, grantAt, member, membersById, openState, rule } from "../../kits/pg/cluster/state_kit.ts";
import { everyView, leaderSteps } from "./leader.ts";
import { serverSteps } from "./servers.ts";
import { type Budget, everyRule, keyOf, settle, type Step, type World } from "./world.ts";

/** The limits of one search. */
export interface Bounds extends Budget {
  readonly members: number;
  /** The rule of epoch 1: that of R6, or every one that can be met. */
  readonly start: "majority" | "any";
  /** How many members may, at one grant, be up without a seal or have died after it. */
  readonly unsteady: number;
}

/** The number of distinct states, and the first violation with the steps that lead to it. */
interface Outcome {
  readonly states: number;
  readonly violation: string | null;
  readonly trace: readonly string[];
}

/** Visits every state within the bounds, depth first. It compares whole keys, so no hash can hide a state. */
export function search(bounds: Bounds): Outcome {
  const views = everyView(bounds.members, bounds.unsteady);
  const seen = new Set<string>();
  const trace: string[] = [];
  const visit = (steps: Iterable<Step>): string | null => {
    for (const [text, next] of steps) {
      const world = settle(next);
      const key = keyOf(world);
      if (!world.violation && seen.has(key)) continue;
      seen.add(key);
      const violation = world.violation ?? visit(leaderSteps(world, views)) ?? visit(serverSteps(world));
      if (violation === null) continue;
      trace.unshift(`${world.servers.map(({ wal }) => wal.padEnd(6)).join(" ")} ${text}`);
      return violation;
    }
    return null;
  };
  const violation = visit(starts(bounds));
  return { states: seen.size, violation, trace };
}

/** Node 1 is open in epoch 1, and all members have its first record. */
function* starts({ members, start, unsteady: _, ...left }: Bounds): Generator<Step> {
  const winner = copy(1, 1);
  const copies = Array.from({ length: members }, (_, at) => copy(at + 1, 1));
  const majority = { standbys: copies.slice(1), required: Math.floor(members / 2) };
  for (const { standbys, required } of start === "any" ? everyRule(copies, winner) : [majority]) {
    if (standbys.length < required) continue;
    const first = rule(standbys, required, { primary: winner });
    const primary = { stage: "open", rule: first, loaded: first, barrier: null } as const;
    const world: World = {
      cluster: openState({
        members: membersById(...copies.map((one) => member(one.id, one))),
        rules: [first],
        grants: [grantAt(1, { winner })],
      }),
      servers: copies.map((one) => ({
        ...one,
        wal: "1",
        followed: 1,
        pledge: 1,
        rewound: 0,
        primary: one.id === 1 ? primary : null,
      })),
      left,
      acknowledged: "1",
      inherited: "",
      dropped: null,
    };
    yield [describeRule(first, (id) => `node ${id}`), world];
  }
}
