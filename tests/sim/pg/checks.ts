import {
  type ClusterCommand,
  type ClusterState,
  type CommandResult,
  countsForQuorum,
  type DataDirId,
  grantOf,
  isRollingBack,
  isSameDataDir,
  newestEpoch,
  type SyncRule,
  transitionalRules,
  type Upgrade,
} from "../../../pg/cluster/mod.ts";
import { traceLine, Violation } from "../raft/mod.ts";
import { committedState, countSimEvent, type PgChecks, type PgProcess, type PgSim, type SimPgNode } from "./node.ts";
import { hasWalRecord, simWalEnd, type WalRecord } from "./wal.ts";

/** Creates the invariant checker's state. */
export function createPgChecks(): PgChecks {
  return {
    acknowledged: new Map(),
    seen: new Map(),
    warned: new Set(),
    openEpoch: 0,
    openLsn: 0,
    openNode: null,
    voidBelow: 0,
  };
}

/** Records and checks a commit that was acknowledged to a client. */
export function noteAcknowledged(sim: PgSim, node: SimPgNode, proc: PgProcess, record: WalRecord, by: number): void {
  const { checks } = sim;
  const { epoch } = proc;
  countSimEvent(sim, "acknowledged");
  if (epoch <= 0) {
    throw new Violation(`Node ${node.id} acknowledges row ${record.row} without a grant`);
  }
  if (epoch < checks.voidBelow) return;
  checkReplicated(sim, node, record, epoch, by);
  checks.acknowledged.set(record.row, { record, epoch });
  if (epoch >= checks.openEpoch) return;
  // The confirmation was in flight when its standby sealed. That is safe if the new primary has the row.
  if (checks.openNode && hasWalRecord(checks.openNode.disk.wal, record)) {
    countSimEvent(sim, "acknowledged late");
    return;
  }
  throw new Violation(
    `Node ${node.id} acknowledges row ${record.row} in epoch ${epoch}, ` +
      `though epoch ${checks.openEpoch} is open and lacks it`,
  );
}

/** An acknowledged commit must satisfy at least one sync rule of its epoch. */
function checkReplicated(sim: PgSim, node: SimPgNode, record: WalRecord, epoch: number, by: number): void {
  const rules = committedState(sim).rules.filter((rule) => rule.epoch === epoch);
  if (rules.length === 0) return;
  const isMet = [...rules, ...transitionalRules(rules)].some(({ standbys, required }) =>
    required <= by && countHolding(sim, standbys, record) >= required
  );
  if (isMet) return;
  throw new Violation(
    `Node ${node.id} acknowledges row ${record.row} of epoch ${epoch} ` +
      `with ${by} standbys, which no rule in force allows`,
  );
}

/** The maximum time that a standby's confirmation is in flight. */
const UNDER_WAY_MS = 1000;

/** Counts the copies that hold a record, including recently wiped ones whose confirmation may be in flight. */
function countHolding({ nodes, world }: PgSim, copies: readonly DataDirId[], record: WalRecord): number {
  return copies.filter(({ id }) => {
    const disk = nodes.get(id)?.disk;
    if (!disk) return false;
    const recentlyWiped = disk.wiped.filter(({ atMs }) => world.nowMs - atMs < UNDER_WAY_MS);
    return [disk, ...recentlyWiped].some(({ wal }) => hasWalRecord(wal, record));
  }).length;
}

/** A client connected to a primary, which must have all acknowledged and previously read rows. */
export function noteOpen(sim: PgSim, node: SimPgNode, proc: PgProcess): void {
  const { checks } = sim;
  const { epoch } = proc;
  if (epoch <= 0 || epoch < checks.openEpoch) return;
  if (epoch > checks.openEpoch) {
    traceLine(sim.world, () => `${node.id} is open in epoch ${epoch}`);
    countSimEvent(sim, "openings");
    checks.openEpoch = epoch;
    checks.openLsn = simWalEnd(node.disk.wal);
    checks.openNode = node;
    checkHolds(sim, node, `opens in epoch ${epoch}`);
  }
}

function checkHolds(sim: PgSim, node: SimPgNode, what: string): void {
  const { checks } = sim;
  const { wal } = node.disk;
  for (const [row, { record, epoch }] of checks.acknowledged) {
    if (hasWalRecord(wal, record)) continue;
    throw new Violation(`Node ${node.id} ${what} without row ${row}, acknowledged in epoch ${epoch}`);
  }
  for (const [row, { record, epoch }] of checks.seen) {
    if (hasWalRecord(wal, record)) continue;
    if (checks.warned.has(row)) {
      countSimEvent(sim, "warned rows lost");
      checks.seen.delete(row);
      continue;
    }
    throw new Violation(`Node ${node.id} ${what} without row ${row}, read in epoch ${epoch}`);
  }
}

/** Records that a client read all visible rows of a primary. */
export function noteRead(sim: PgSim, node: SimPgNode, proc: PgProcess): void {
  const { checks } = sim;
  const { records } = node.disk.wal;
  if (proc.mode !== "primary" || proc.epoch <= 0) return;
  if (proc.epoch < checks.voidBelow) return;
  noteOpen(sim, node, proc);
  for (; proc.readCursor < records.length; proc.readCursor++) {
    const record = records[proc.readCursor];
    if (!record || record.row === 0) continue;
    // Stop at a row whose commit still waits. The next read continues here.
    if (proc.hidden.has(record.row)) return;
    noteRowRead(sim, node, proc, record);
  }
}

function noteRowRead(sim: PgSim, node: SimPgNode, { epoch }: PgProcess, record: WalRecord): void {
  const { checks } = sim;
  const { row } = record;
  if (checks.seen.has(row)) return;
  checks.seen.set(row, { record, epoch });
  const { openNode, openEpoch } = checks;
  if (epoch >= openEpoch || !openNode || hasWalRecord(openNode.disk.wal, record)) {
    return;
  }
  checks.seen.delete(row);
  if (checks.warned.has(row)) {
    countSimEvent(sim, "rows read in the window of R28");
    return;
  }
  throw new Violation(
    `Node ${node.id} shows row ${row} of epoch ${epoch}, ` + `which the open primary of epoch ${openEpoch} lacks`,
  );
}

/** Checks the effect of a committed command. */
export function checkCommitted(
  sim: PgSim,
  before: ClusterState,
  after: ClusterState,
  command: ClusterCommand,
  result: CommandResult,
): void {
  if (result.kind === "refused") {
    countSimEvent(sim, "commands refused");
    return;
  }
  if (command.type === "grant") {
    checkGrant(sim, before, after, command);
    countSimEvent(sim, `granted ${command.coverage}`);
  }
  if (command.type === "attempt") {
    countSimEvent(sim, `attempt: ${command.reason}`);
  }
  if (command.type === "propose_rule") {
    checkRequired(sim, command.required);
    countSimEvent(sim, "rules proposed");
  }
  if (command.type === "force") countSimEvent(sim, "forced");
  if (command.type === "catch_up") countSimEvent(sim, "catch-ups");
  const { upgrade } = after;
  if (!upgrade || upgrade.stage === before.upgrade?.stage) return;
  countSimEvent(sim, `upgrade ${upgrade.stage}`);
  if (upgrade.stage === "rolled_back") noteRollback(sim, upgrade, newestEpoch(after));
}

/** A rollback gives up the commits of the new version, and no others (R44). */
function noteRollback({ checks }: PgSim, upgrade: Upgrade, epoch: number): void {
  checks.voidBelow = epoch;
  for (const promised of [checks.acknowledged, checks.seen]) {
    for (const [row, { record }] of promised) if (record.epoch > upgrade.epoch) promised.delete(row);
  }
}

type GrantCommand = Extract<ClusterCommand, { type: "grant" }>;

function checkGrant(
  sim: PgSim,
  before: ClusterState,
  after: ClusterState,
  { epoch, winner, coverage, sealed, required }: GrantCommand,
): void {
  const { nodes } = sim;
  const node = nodes.get(winner.id);
  if (!node) throw new Violation(`Epoch ${epoch} is granted to nobody`);
  if (grantOf(before, epoch)) {
    throw new Violation(`Epoch ${epoch} is granted twice`);
  }
  const grants = after.grants.filter((one) => one.epoch === epoch);
  if (grants.length !== 1) throw new Violation(`Epoch ${epoch} has two grants`);
  for (const { id, incarnation } of sealed) {
    checkSealed(sim, epoch, { id, incarnation });
  }
  checkRequired(sim, required);
  if (coverage !== "covered" && isRollingBack(before) && !sim.counts.has("forced")) {
    checkHolds(sim, node, "ends a rollback");
  }
  if (coverage !== "covered") {
    dropGuarantees(sim, node, epoch);
    return;
  }
  for (const rule of [...before.rules, ...transitionalRules(before.rules)]) {
    checkCovered(sim, rule, epoch, node);
  }
  checkHolds(sim, node, `is granted epoch ${epoch}`);
}

/** The maximum number of entries between a decision and its commit. */
const DECISION_LAG = 50;

/** Checks that k follows from the membership. With two data members, the survivor may commit alone (R6). */
function checkRequired({ consensus, places }: PgSim, required: number): void {
  // Across zones any one standby will do (R45).
  if (places[0]?.zone && required === 1) return;
  // The mode and members may have changed since the decision. The next decision corrects that.
  const lately = consensus.states.slice(-DECISION_LAG);
  if (lately.some((state) => mayRequire(state, required))) return;
  throw new Violation(`A rule asks for ${required} standbys, which the membership does not`);
}

function isAloneInZone({ members, rules }: ClusterState): boolean {
  const own = members.get(rules.at(-1)?.primary.id ?? 0);
  return own?.zone !== undefined &&
    !members.values().some((one) => one !== own && one.zone === own.zone && countsForQuorum(one));
}

function mayRequire(state: ClusterState, required: number): boolean {
  const { members, mode } = state;
  const counting = [...members.values()].filter(countsForQuorum).length;
  const wanted = mode === "off" ? 0 : Math.floor(counting / 2);
  const isAlone = required === 0 && mode === "quorum" && (counting === 2 || isAloneInZone(state));
  return required === wanted || isAlone;
}

/** Checks on the node itself that a member counted as sealed can confirm no more commits. */
function checkSealed({ nodes }: PgSim, epoch: number, copy: DataDirId): void {
  const node = nodes.get(copy.id);
  if (node?.saved.incarnation !== copy.incarnation) return;
  if (node.saved.pledge < epoch) {
    throw new Violation(`Node ${copy.id} counts as sealed for ${epoch}, pledged to ${node.saved.pledge}`);
  }
  const upstream = node.saved.upstream;
  const isCatchingUp = upstream !== null && upstream.epoch >= epoch;
  if (node.proc?.receiver && !isCatchingUp) {
    throw new Violation(`Node ${copy.id} counts as sealed for ${epoch} and still streams`);
  }
  if (node.proc?.mode === "primary" && node.proc.epoch > 0) {
    throw new Violation(`Node ${copy.id} counts as sealed for ${epoch} and is still primary`);
  }
}

/** Checks on the nodes themselves that a sync rule's primary can no longer get k confirmations. */
function checkCovered(sim: PgSim, rule: SyncRule, epoch: number, winner: SimPgNode): void {
  const { primary, standbys, required, number } = rule;
  // Epochs before an uncovered grant have no guarantees (R31).
  if (rule.epoch < sim.checks.voidBelow) return;
  const node = sim.nodes.get(primary.id);
  // The rule is covered if the primary's copy was replaced, or it pledged to a later epoch and was demoted.
  if (!node || node.saved.incarnation !== primary.incarnation) return;
  const isItsPrimary = node.proc?.mode === "primary" && node.proc.epoch === rule.epoch;
  if (node.saved.pledge > rule.epoch && !isItsPrimary) return;
  const able = standbys.filter((copy) => {
    const one = sim.nodes.get(copy.id);
    if (!one || one.saved.incarnation !== copy.incarnation) return false;
    if (one === winner) return false;
    // A conninfo that the server has read earlier needs the password of the files (R12).
    const mayStream = one.proc?.receiver?.upstream === node ||
      one.proc?.conninfo?.upstream === node.id && one.disk.conninfo !== null ||
      one.disk.conninfo?.upstream === node.id || one.saved.upstream?.id === node.id;
    return mayStream || one.saved.pledge <= rule.epoch;
  });
  // A standby whose copy was replaced cannot confirm commits under this rule.
  if (able.length < required) return;
  throw new Violation(
    `Epoch ${epoch} is granted though rule ${number} can still be met: ` +
      `node ${primary.id} with ${able.map(({ id }) => id).join(", ")}`,
  );
}

/** Drops the guarantees for the rows that an uncovered grant discards (R31). */
function dropGuarantees(sim: PgSim, winner: SimPgNode, epoch: number): void {
  const { checks } = sim;
  checks.voidBelow = epoch;
  for (const promised of [checks.acknowledged, checks.seen]) {
    for (const [row, { record }] of promised) {
      if (hasWalRecord(winner.disk.wal, record)) continue;
      promised.delete(row);
      countSimEvent(sim, "rows given up");
    }
  }
}

/** Checks whether a copy is the node's current data directory. */
export function isCopyOf(node: SimPgNode, copy: DataDirId | null): boolean {
  const { incarnation } = node.saved;
  return incarnation !== null && isSameDataDir({ id: node.id, incarnation }, copy);
}
