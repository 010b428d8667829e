import { present } from "../../../base/mod.ts";
import {
  applyCommand,
  type ClusterCommand,
  type ClusterState,
  type DataDirId,
  type Epoch,
  hasDataDir,
  newestGrant,
  type ProposedRule,
  type SyncRule,
} from "../../../pg/cluster/mod.ts";

/** How often each thing may happen on one path. All other steps have no limit. */
export interface Budget {
  readonly failovers: number;
  /** Commits of clients. Each barrier writes one more. */
  readonly writes: number;
  /** Arbitrary sync rules: as a change, or in place of the policy's first rule of a grant. */
  readonly rules: number;
  readonly clones: number;
  readonly damages: number;
}

/** One digit for each record: the epoch that wrote it. The length is the LSN. */
export type Wal = string;

/** What a winner has from its grant until it stops. */
export interface Primary {
  readonly stage: "granted" | "promoted" | "open";
  /** The newest rule of its epoch. */
  readonly rule: SyncRule;
  /** The worst that walsenders may apply: the smallest k and all names since the last barrier began (R18). */
  readonly loaded: ProposedRule;
  readonly barrier: { readonly rule: number; readonly lsn: number; readonly hasPassed: boolean } | null;
}

/** A member's agent, PostgreSQL and disk. */
export interface Server extends DataDirId {
  readonly wal: Wal;
  /** The last epoch that it followed or promoted in. It streams in that one unless its pledge is higher. */
  readonly followed: Epoch;
  /** It takes part in no lower epoch. */
  readonly pledge: Epoch;
  /** The epoch that it is being rewound to, or 0. Meanwhile it has no position. */
  readonly rewound: Epoch;
  readonly primary: Primary | null;
}

/** One state of the search. */
export interface World {
  readonly cluster: ClusterState;
  readonly servers: readonly Server[];
  readonly left: Budget;
  /** The longest WAL that clients were promised, or could read at an opening. */
  readonly acknowledged: Wal;
  /** What the newest winner had at its grant. */
  readonly inherited: Wal;
  /** The first record that a damaged disk has dropped, with all before it. */
  readonly dropped: Wal | null;
  readonly violation?: string;
}

/** What happens, and the state after it. */
export type Step = readonly [text: string, next: World];

/** Commits a command with the real reducer; null if that refuses it. */
export function commit(world: World, command: ClusterCommand): World | null {
  const { state, result } = applyCommand(world.cluster, command);
  return result.kind === "done" ? { ...world, cluster: { ...state, history: [] } } : null;
}

/** Changes one server. */
export function patch(world: World, { id }: DataDirId, change: Partial<Server>): World {
  return { ...world, servers: world.servers.map((one) => one.id === id ? { ...one, ...change } : one) };
}

/** Takes one from a budget. */
export function spend(world: World, what: keyof Budget): World {
  return { ...world, left: { ...world.left, [what]: world.left[what] - 1 } };
}

/** k = 0, and k = 1 or 2 of every list of the other copies. A list may be one too short, as before a clone (R4). */
export function everyRule(copies: readonly DataDirId[], primary: DataDirId): ProposedRule[] {
  const lists = copies.filter(({ id }) => id !== primary.id).reduce<DataDirId[][]>(
    (some, { id, incarnation }) => some.flatMap((list) => [list, [...list, { id, incarnation }]]),
    [[]],
  );
  const rules = lists.flatMap((standbys) => [1, 2].map((required) => ({ standbys, required })));
  return [{ standbys: [], required: 0 }, ...rules.filter(({ standbys, required }) => standbys.length >= required - 1)];
}

/** Passes barriers and acknowledges commits as early as possible, and checks that the newest winner has them all. */
export function settle(world: World): World {
  for (const server of world.servers) {
    const { primary } = server;
    if (!primary) continue;
    const { barrier, rule, loaded, stage } = primary;
    if (barrier?.rule === rule.number && confirmedLsn(world, server, rule) >= barrier.lsn) {
      world = patch(world, server, { primary: { ...primary, barrier: { ...barrier, hasPassed: true } } });
    }
    if (stage === "open") world = acknowledge(world, server, confirmedLsn(world, server, loaded));
  }
  return world;
}

/** Promises a primary's WAL up to `lsn` to clients. */
export function acknowledge(world: World, { id, wal, followed }: Server, lsn: number): World {
  const acknowledged = wal.slice(0, lsn);
  if (world.acknowledged.startsWith(acknowledged)) return world;
  const isNewest = followed === present(newestGrant(world.cluster), "a grant").epoch;
  return isNewest || world.inherited.startsWith(acknowledged)
    ? { ...world, acknowledged }
    : { ...world, violation: `Node ${id} acknowledges a commit that a later winner lacks` };
}

function confirmedLsn({ servers }: World, primary: Server, { standbys, required }: ProposedRule): number {
  if (required === 0) return primary.wal.length;
  const epoch = primary.followed;
  // A confirmation may arrive after its standby has sealed.
  const named = servers.filter((one) => one.followed === epoch && one.rewound === 0 && hasDataDir(standbys, one));
  return named.map(({ wal }) => wal.length).sort((a, b) => b - a)[required - 1] ?? 0;
}

/** Equal for states that differ only in the members' IDs. Those just break ties, and the search tries every tie. */
export function keyOf({ cluster, servers, left, acknowledged, inherited, dropped }: World): string {
  const { phase, rules, grants, flushed } = cluster;
  const lists = [...rules.map((one) => one.standbys), ...grants.map((one) => [one.winner])];
  for (const { primary } of servers.toSorted((a, b) => a.pledge - b.pledge)) {
    if (primary) lists.push(primary.rule.standbys, primary.loaded.standbys);
  }
  const members = servers.map(({ id, incarnation, wal, followed, pledge, rewound, primary }) => {
    let key = `${incarnation} ${wal} ${followed}${pledge}${rewound}`;
    for (const list of lists) {
      key += list.reduce((sum, one) => one.id === id ? sum + 2 ** one.incarnation : sum, 0) + ".";
    }
    if (!primary) return key;
    const { stage, rule, loaded, barrier } = primary;
    return key + [stage, rule.number, rule.required, loaded.required, barrier?.rule, barrier?.lsn, barrier?.hasPassed];
  });
  return [
    phase.kind,
    rules.map((one) => `${one.number}${one.epoch}${one.required}`),
    grants.map((one) => `${one.parent}${one.startLsn}${one.proof[0]}${Number(one.promoted)}${one.lostEpoch ?? ""}`),
    flushed?.epoch,
    flushed?.lsn,
    Object.values(left).join(""),
    acknowledged,
    inherited,
    dropped,
    members.sort(),
  ].join("|");
}
