/**
 * Makes logs that take the reducers through as many of their cases as possible.
 *
 * The simulators' runs are the trunks. A run is kept if one of its commands does something that none before has done.
 * At each entry of such a run, other commands are tried on the state: its own earlier ones, the next with a wrong field, and rare ones. One that does
 * something new is put into the log if it changes nothing, and else ends a copy of the log so far.
 *
 * @module
 */
import { present } from "../../base/mod.ts";
import type { ArchiveCommand } from "../../pg/backup/archive/mod.ts";
import type { ClusterCommand } from "../../pg/cluster/mod.ts";
import { ARCHIVE } from "../../server/backup/member.ts";
import { CLUSTER } from "../../server/ha/state.ts";
import { STATE_PARTS } from "../../server/node.ts";
import { encodePartOperation } from "../../server/platform/state/envelope.ts";
import type { IdempotencyKey } from "../../server/platform/state/idempotency.ts";
import { NEWEST_LEVEL } from "../../server/platform/state/level.ts";
import { LEVEL, NodeMachine } from "../../server/platform/state/machine.ts";
import { simulateArchive } from "../sim/archive/run.ts";
import { simulatePg } from "../sim/pg/mod.ts";
import { createScenarioCluster } from "../sim/pg/scenario_cluster.ts";
import { SCENARIOS } from "../sim/pg/scenarios.ts";
import { UPGRADE_SCENARIOS } from "../sim/pg/scenarios_upgrade.ts";
import { createWorld, randomBetween } from "../sim/raft/mod.ts";
import {
  backupCommands,
  commandsOf,
  type Draw,
  type PartCommand,
  rareCommands,
  smallCommands,
} from "./sample_commands.ts";

const SEEDS = { faults: 10, upgrades: 6, archive: 4 };
const RANDOM_STEPS = { small: 900, backups: 60, rare: 200 };
const EARLIER_TRIES = 20;
const MAX_ARCHIVE_COMMANDS = 400;

/** A log, and the state after it. */
class SampleLog {
  readonly machine = new NodeMachine(STATE_PARTS);
  readonly entries: Uint8Array[] = [];

  constructor() {
    this.add({ part: LEVEL, command: { ...NEWEST_LEVEL, isFirst: true } });
  }

  add(one: PartCommand, idempotencyKey: IdempotencyKey | null = null): void {
    const data = encode(one, idempotencyKey);
    this.machine.applyOperation({ kind: "custom", data }, this.entries.push(data), 1);
  }

  /** Describes what a command would do to a part that is an immutable value: its kind, its refusal, and what changes. */
  effectOf({ part, command }: PartCommand): { effect: string; changes: boolean } {
    const { machine, entries } = this;
    const before = machine.get(part);
    const { state, result } = part.apply(before, command, { index: entries.length + 1, term: 1, machine });
    const kind = ["type", "step", "attempt", "coverage"].map((name) => Reflect.get(Object(command), name));
    const effect = [part.name, ...kind, Reflect.get(Object(result), "why"), ...differences(before, state, 2)];
    return { effect: effect.join(" ").replaceAll(/\d+/g, "0"), changes: state !== before };
  }
}

function encode({ part, command }: PartCommand, idempotencyKey: IdempotencyKey | null = null): Uint8Array {
  return encodePartOperation({ part: part.id, idempotencyKey, data: part.commands.encode(command) }).slice();
}

/** The paths at which two values differ, down to a depth. */
function differences(before: unknown, after: unknown, depth: number): string[] {
  if (before === after) return [];
  const isRecord = (value: unknown): value is Record<string, unknown> => value?.constructor === Object;
  if (depth === 0 || !isRecord(before) || !isRecord(after)) return [""];
  return Object.keys(after).flatMap((key) =>
    differences(before[key], after[key], depth - 1).map((path) => `${key}.${path}`)
  );
}

/** The command with one of its numbers or members off by one, or with another coverage. */
function variantsOf({ part, command }: PartCommand): PartCommand[] {
  return Object.entries(Object(command)).flatMap(([name, value]): unknown[] => {
    if (typeof value === "number") return [value - 1, value + 1].map((other) => ({ [name]: other }));
    if (name === "coverage") return ["covered", "forced"].map((coverage) => ({ coverage }));
    const id = Reflect.get(Object(value), "id");
    return typeof id === "number" ? [id + 1, 99].map((other) => ({ [name]: { ...Object(value), id: other } })) : [];
  }).map((change) => ({ part, command: { ...Object(command), ...Object(change) } }));
}

async function clusterRuns(): Promise<PartCommand[][]> {
  const runs: (readonly ClusterCommand[])[] = [];
  for (let seed = 1; seed <= SEEDS.faults + SEEDS.upgrades; seed++) {
    runs.push((await simulatePg({ seed, upgrades: seed > SEEDS.faults })).commands);
  }
  for (const { shape, play } of [...SCENARIOS, ...UPGRADE_SCENARIOS]) {
    const cluster = await createScenarioCluster(1, shape, null);
    await play(cluster, 1);
    runs.push(cluster.sim.consensus.commands);
  }
  return runs.map((run) => commandsOf(CLUSTER, run));
}

/** That simulator has no cluster. Whenever its epoch changes, a cluster's run goes on until the next one is open. */
async function archiveRun(seed: number, clusterRun: readonly PartCommand[]): Promise<PartCommand[]> {
  const commands: ArchiveCommand[] = [];
  await simulateArchive(seed, (line) => {
    const [, json] = /^ *[\d.]+ \w+ (\{"type":.*)$/.exec(line) ?? [];
    if (json) commands.push(JSON.parse(json));
  });
  const [run, left, epochs] = [[] as PartCommand[], [...clusterRun], new Map<number, number>()];
  for (const command of commands.slice(0, MAX_ARCHIVE_COMMANDS)) {
    if ("epoch" in command && !epochs.has(command.epoch)) {
      const opening = left.splice(0, 1 + left.findIndex((one) => (one.command as ClusterCommand).type === "opened"));
      if (opening.length === 0) break;
      run.push(...opening);
      epochs.set(command.epoch, (opening.at(-1)?.command as { epoch: number }).epoch);
    }
    run.push({
      part: ARCHIVE,
      command: "epoch" in command ? { ...command, epoch: epochs.get(command.epoch) } : command,
    });
  }
  return run;
}

/** Returns no log if the run does nothing new. Otherwise it is cut after the last entry that has led to something new. */
function explore(run: readonly PartCommand[], seen: Set<string>, draw: Draw): Uint8Array[][] {
  const [log, branches] = [new SampleLog(), [] as Uint8Array[][]];
  const isNew = (effect: string): boolean => seen.size < seen.add(effect).size;
  let length = 0;
  for (const [at, next] of run.entries()) {
    const earlier = Array.from({ length: EARLIER_TRIES }, () => run[draw(at + 3)] ?? next);
    for (const other of [...earlier, ...variantsOf(next), ...rareCommands(log.machine, draw)]) {
      const { effect, changes } = log.effectOf(other);
      if (!isNew(effect)) continue;
      if (changes) branches.push([...log.entries, encode(other)]);
      else length = (log.add(other), log.entries.length);
    }
    if (isNew(log.effectOf(next).effect)) length = log.entries.length + 1;
    log.add(next);
  }
  return length === 0 ? branches : [log.entries.slice(0, length), ...branches];
}

/** Goes on from a run with some backups, and then with commands at random. Some have an idempotency key, or a used one. */
function walk(run: readonly PartCommand[], steps: number, choices: typeof smallCommands, draw: Draw): Uint8Array[] {
  const log = new SampleLog();
  for (const one of run) log.add(one);
  for (let step = -RANDOM_STEPS.backups; step < steps; step++) {
    const commands = (step < 0 ? backupCommands : choices)(log.machine, draw);
    const key = { key: new Uint8Array(16).fill(draw(40)), fingerprint: new Uint8Array(16).fill(draw(2)) };
    log.add(present(commands[draw(commands.length)], "a command"), draw(10) === 0 ? key : null);
  }
  return log.entries;
}

/** The first log has commands for all parts. */
export async function sampleLogs(): Promise<Uint8Array[][]> {
  const world = createWorld(1);
  const draw: Draw = (bound) => Math.floor(randomBetween(world, 0, bound));
  const runs = await clusterRuns();
  const countOpened = (run: readonly PartCommand[]): number =>
    run.filter(({ command }) => (command as ClusterCommand).type === "opened").length;
  const longest = runs.slice(0, SEEDS.faults).reduce((best, run) => countOpened(run) > countOpened(best) ? run : best);
  const archiveRuns: PartCommand[][] = [];
  for (let seed = 1; seed <= SEEDS.archive; seed++) archiveRuns.push(await archiveRun(seed, longest));
  const seen = new Set<string>();
  return [
    walk(archiveRuns[0] ?? [], RANDOM_STEPS.small, smallCommands, draw),
    ...archiveRuns.map((run) => walk(run, RANDOM_STEPS.rare, rareCommands, draw)),
    ...[...runs.toReversed(), ...archiveRuns].flatMap((run) => explore(run, seen, draw)),
  ];
}
