import { present } from "../../../base/mod.ts";
import { type Epoch, type GrantCommand, holdsLostWal, newestRule, positionOf } from "../../../pg/cluster/mod.ts";
import { decide, type Observation } from "../../../pg/policy/mod.ts";
import { describeRule } from "../../../server/ha/history_messages.ts";
import { alive, POLICY_SETTINGS, report, unheard } from "../../kits/pg/policy/policy_kit.ts";
import { commit, everyRule, patch, type Server, spend, type Step, type World } from "./world.ts";

/** How the leader sees a member: `slow` is up and has not sealed, and `died` has sealed and is gone. */
type Sight = "sealed" | "unheard" | "slow" | "died";

/** How the leader sees all members, in the order of their IDs. */
export type View = readonly Sight[];

/** Beyond every timeout of the policy, except the minute for which it awaits evidence of damage (R38). */
const WAITED_MS = 10_000;

/** Every view in which at most `unsteady` members are slow or have died. */
export function everyView(members: number, unsteady: number): View[] {
  if (unsteady < 0) return [];
  if (members === 0) return [[]];
  return (["sealed", "unheard", "slow", "died"] as const).flatMap((sight) =>
    everyView(members - 1, unsteady - Number(sight === "slow" || sight === "died")).map((rest) => [sight, ...rest])
  );
}

/**
 * An attempt may begin at any time. Seals and grant are one step, because a member that has sealed earlier is like one
 * that has done nothing since.
 */
export function* leaderSteps(world: World, views: readonly View[]): Generator<Step> {
  const { phase } = world.cluster;
  if (phase.kind === "sealing") return yield* grants(world, phase.epoch, views);
  if (world.left.failovers === 0 || phase.kind !== "open" && phase.kind !== "granted") return;
  const next = commit(spend(world, "failovers"), {
    type: "attempt",
    epoch: phase.epoch + 1,
    expected: phase,
    attempt: { kind: "automatic" },
    reason: "node_down",
    detail: { kind: "stopped" },
    lostAtMs: 0,
    atMs: 0,
  });
  yield ["an attempt begins", present(next, "an attempt")];
}

function* grants(world: World, epoch: Epoch, views: readonly View[]): Generator<Step> {
  const { cluster, servers } = world;
  const seen = servers.map((server) => observe(world, server, epoch));
  const raftMembers = servers.map(({ id }) => id);
  const ask = (view: View, favourite: number): GrantCommand | null => {
    const observations = new Map(
      view.map((sight, at) => [at + 1, present(seen[at], "a member")[at + 1 === favourite ? "favourite" : sight]]),
    );
    const { command } = decide(cluster, {
      observations,
      settings: POLICY_SETTINGS,
      phaseMs: WAITED_MS,
      raftMembers,
      wallMs: 0,
    });
    return command?.type === "grant" ? command : null;
  };
  for (const view of views) {
    const first = ask(view, 0);
    if (!first) continue;
    yield* applyGrant(world, view, first);
    for (const { id, wal } of servers) {
      const isTied = id !== first.winner.id && view[id - 1] === "sealed" && wal.length === first.startLsn;
      const other = isTied && ask(view, id);
      if (other) yield* applyGrant(world, view, other);
    }
  }
}

function observe({ cluster }: World, server: Server, epoch: Epoch): Record<Sight | "favourite", Observation> {
  const { id, incarnation, followed, pledge, rewound, wal } = server;
  const position = rewound === 0 ? positionOf(cluster, followed, wal.length) : null;
  const told = report(id, { incarnation, followed, position, pledge: epoch, sealed: epoch, following: null });
  return {
    sealed: alive(told),
    // A logical slot wins a tie (R16).
    favourite: alive({ ...told, logicalSlots: ["slot"] }),
    died: unheard("gone", WAITED_MS, told),
    slow: alive({ ...told, pledge, sealed: pledge > followed ? pledge : 0 }),
    unheard: unheard("silent", WAITED_MS),
  };
}

function* applyGrant(world: World, view: View, grant: GrantCommand): Generator<Step> {
  const winner = present(world.servers[grant.winner.id - 1], "the winner");
  const servers = world.servers.map((one, at) =>
    view[at] === "sealed" || view[at] === "died" ? { ...one, pledge: grant.epoch, primary: null } : one
  );
  const sealed = { ...world, servers, inherited: winner.wal };
  // No grant would check what the last winner does, so only the older primaries go on.
  const isLast = world.left.failovers === 0;
  const others = world.left.rules > 0 && !isLast ? everyRule(servers, winner) : [];
  for (
    const next of [
      commit(sealed, grant),
      ...others.map((rule) => commit(spend(sealed, "rules"), { ...grant, ...rule })),
    ]
  ) {
    if (!next) continue;
    const rule = present(newestRule(next.cluster), "a rule");
    const text = `the members are ${view.join(", ")}; grant: ${describeRule(rule, (id) => `node ${id}`)}`;
    if (!winner.wal.startsWith(world.acknowledged)) {
      const violation = judgeLoss(next, view, grant.epoch);
      if (violation) yield [text, { ...next, violation }];
    } else if (!isLast) {
      yield [text, patch(next, winner, { primary: { stage: "granted", rule, loaded: rule, barrier: null } })];
    } else if (servers.some(({ primary }) => primary?.stage === "open")) yield [text, next];
  }
}

/**
 * One loss is a documented limit, and ends the path: a disk has dropped a commit beyond the flushed position, and every
 * other copy of it is down. Those copies must then be kept (R38).
 */
function judgeLoss(
  { cluster, servers, acknowledged, inherited, dropped }: World,
  view: View,
  epoch: Epoch,
): string | null {
  const lost = acknowledged.slice(0, [...acknowledged].findIndex((record, at) => record !== inherited[at]) + 1);
  if (dropped === null || !lost.startsWith(dropped)) return "The winner lacks an acknowledged commit";
  if (lost.length <= (cluster.flushed?.lsn ?? 0)) return "The winner lacks a commit below the flushed position";
  for (const { id, wal, followed } of servers.filter(({ wal }) => wal.startsWith(lost))) {
    if (view[id - 1] !== "unheard") return `The winner lacks a commit that node ${id} has reported`;
    const isKept = holdsLostWal(cluster, positionOf(cluster, followed, wal.length), epoch);
    if (!isKept) return `Node ${id} would be rewound, with a commit that the winner lacks`;
  }
  return null;
}
