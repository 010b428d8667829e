import { present } from "../../../base/mod.ts";
import {
  hasDataDir,
  hasLostOwnWal,
  holdsLostWal,
  isSameRule,
  mustReconnect,
  newestGrant,
  newestRule,
  positionOf,
  relationTo,
} from "../../../pg/cluster/mod.ts";
import { describeRule } from "../../../server/ha/history_messages.ts";
import {
  acknowledge,
  commit,
  everyRule,
  patch,
  type Primary,
  type Server,
  spend,
  type Step,
  type World,
} from "./world.ts";

/** All that servers can do next. None has to act, or to know of a later epoch: that stands for crashes and cuts. */
export function* serverSteps(world: World): Generator<Step> {
  for (const server of world.servers) {
    const { primary } = server;
    if (!primary) continue;
    if (primary.stage === "granted") {
      yield [`node ${server.id} promotes and begins its barrier`, promote(world, server, primary)];
      continue;
    }
    yield* primarySteps(world, server, primary);
    yield* ruleChanges(world, server, primary);
    for (const other of world.servers) {
      if (other !== server && other.pledge <= server.followed) yield* standbySteps(world, other, server);
    }
  }
}

function promote(world: World, server: Server, primary: Primary): World {
  const { epoch, primary: winner } = primary.rule;
  const next = commit(world, { type: "promoted", epoch, winner, switchLsn: server.wal.length, atMs: 0 }) ?? world;
  return beginBarrier(patch(next, server, { followed: epoch }), server, { ...primary, stage: "promoted" });
}

function beginBarrier(world: World, server: Server, primary: Primary): World {
  const { rule, loaded } = primary;
  const wal = server.wal + rule.epoch;
  const stale = loaded.standbys.filter((one) =>
    !hasDataDir(rule.standbys, one) && !mustReconnect(world.cluster, rule, one)
  );
  return patch(world, server, {
    wal,
    primary: {
      ...primary,
      loaded: { standbys: rule.required === 0 ? [] : [...rule.standbys, ...stale], required: rule.required },
      barrier: { rule: rule.number, lsn: wal.length, hasPassed: false },
    },
  });
}

function* primarySteps(world: World, server: Server, primary: Primary): Generator<Step> {
  const { id, wal } = server;
  const { stage, barrier, rule: { epoch, number, primary: winner } } = primary;
  if (stage === "open" && world.left.writes > 0) {
    yield [`node ${id} writes`, patch(spend(world, "writes"), server, { wal: wal + epoch })];
  }
  if (barrier?.rule !== number && world.cluster.rules.some((one) => one.epoch === epoch && one.number < number)) {
    yield [`node ${id} begins a barrier`, beginBarrier(world, server, primary)];
  }
  if (barrier?.hasPassed) {
    const { rule, lsn } = barrier;
    const next = stage === "open"
      ? commit(world, { type: "retire_rules", epoch, primary: winner, rule })
      : commit(world, { type: "opened", epoch, winner, rule, barrierAtMs: 0, gapMs: null, atMs: 0 });
    const open = next && patch(next, server, { primary: { ...primary, stage: "open", barrier: null } });
    if (open) yield [`node ${id} commits that rule ${rule} has passed its barrier`, acknowledge(open, server, lsn)];
  }
  if (world.left.damages === 0 || world.cluster.rules.some(({ required }) => required === 0)) return;
  const flushed = commit(world, { type: "flushed", epoch, lsn: world.acknowledged.length, atMs: 0 });
  if (flushed) yield ["the leader commits the flushed position", flushed];
  for (let lsn = wal.indexOf(String(epoch)); lsn < wal.length; lsn++) {
    const next = patch(spend(world, "damages"), server, { wal: wal.slice(0, lsn), primary: null });
    yield [`node ${id} crashes and loses WAL`, { ...next, dropped: wal.slice(0, lsn + 1) }];
  }
}

function* ruleChanges(world: World, server: Server, primary: Primary): Generator<Step> {
  if (world.left.rules === 0) return;
  const { epoch, number: replaces } = primary.rule;
  for (const wanted of everyRule(world.servers, server)) {
    const next = commit(world, { type: "propose_rule", epoch, replaces, ...wanted });
    if (!next || isSameRule(wanted, primary.rule)) continue;
    const rule = present(newestRule(next.cluster), "a rule");
    const loaded = {
      standbys: [...rule.standbys, ...primary.loaded.standbys.filter((one) => !hasDataDir(rule.standbys, one))],
      required: Math.min(rule.required, primary.loaded.required),
    };
    yield [
      `new rule: ${describeRule(rule, (id) => `node ${id}`)}`,
      patch(spend(next, "rules"), server, { primary: { ...primary, rule, loaded } }),
    ];
  }
}

/** Follows, rewinds or clones, by the same functions as `planFollowing` (R29). */
function* standbySteps(world: World, server: Server, source: Server): Generator<Step> {
  const { cluster } = world;
  const { id, wal, followed, rewound } = server;
  const epoch = source.followed;
  const following = { followed: epoch, pledge: epoch, rewound: 0, primary: null };
  if (world.left.clones > 0 && newestGrant(cluster)?.epoch === epoch) {
    // At any time, as after the loss of a disk, and also from a standby that lags.
    const incarnation = server.incarnation + 1;
    const next = commit(spend(world, "clones"), {
      type: "enter",
      id,
      incarnation,
      replaces: server.incarnation,
      epoch,
    });
    for (const from of world.servers) {
      if (!next || from === server || from.followed !== epoch) continue;
      yield [`node ${id} clones node ${from.id}`, patch(next, server, { ...following, incarnation, wal: from.wal })];
    }
  }
  if (rewound === epoch) yield [`node ${id} ends its rewind`, patch(world, server, { ...following, wal: source.wal })];
  if (rewound !== 0) return;
  if (followed !== epoch) {
    const position = positionOf(cluster, followed, wal.length);
    if (holdsLostWal(cluster, position, epoch)) return;
    if (relationTo(cluster, position, epoch).kind !== "prefix") {
      yield [
        `node ${id} begins a rewind`,
        patch(world, server, { wal: "", pledge: epoch, rewound: epoch, primary: null }),
      ];
      return;
    }
    if (followed === position.epoch && hasLostOwnWal(cluster, server, position, epoch)) return;
  }
  const text = `node ${id} streams from node ${source.id}`;
  if (!source.wal.startsWith(wal)) {
    yield [text, { ...world, violation: `Node ${id} follows with WAL that has diverged` }];
  } else if (wal !== source.wal) {
    yield [text, patch(world, server, { ...following, wal: source.wal.slice(0, wal.length + 1) })];
  }
}
