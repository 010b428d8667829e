/**
 * Kills a node's PostgreSQL (the server), its pgraft process (the agent) or both after every step of a promotion, a
 * rewind and a clone. Round N runs the operation and kills after step N, until no step is left. The killing is done
 * inside the node by `step_killer.ts`, which the test arms by writing an order to a file.
 *
 * An epoch is the term of one primary: `untilWritable(epoch)` waits for the primary of a later one, and `settled()`
 * until all standbys stream. A test under load has clients insert rows throughout (`ledger`), and fails if an
 * acknowledged row is lost. `before` is the primary and the epoch at its start.
 *
 * @module
 */
import { assert, assertGreaterOrEqual, assertNotMatch } from "@std/assert";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { present } from "../../../base/mod.ts";
import { historyFileName } from "../../../pg/instance/mod.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { print } from "../../kits/base/print.ts";
import { until } from "../../kits/nodes/mod.ts";
import { RUN_PGRAFT } from "../../kits/nodes/program.ts";
import { killWithUnreplicatedWal } from "../../kits/postgres/fault_kit.ts";
import { reportDowntime, testUnderLoad } from "../../kits/postgres/fault_test_kit.ts";
import {
  type PgCluster,
  type PgClusterOptions,
  type PgNode,
  type PrimaryEpoch,
  withPgCluster,
} from "../../kits/postgres/mod.ts";
import { type FaultUnderLoad, post, underLoad } from "../../kits/postgres/scenario_kit.ts";
import { hasProgram, runTool } from "../../kits/programs.ts";
import { AGENT } from "../../wording/patterns/agent.ts";
import type { KillOrder, Victim } from "./step_killer.ts";

const VICTIMS: readonly Victim[] = ["the server", "the agent", "both"];
/** How often in one test the standby that is not armed may take over, before the test gives up. */
const MAX_OTHER_PROMOTIONS = 5;
/** Every operation has at least this many steps. Fewer mean that `step_killer.ts` no longer recognizes them. */
const MIN_STEPS = 3;
/** The timelines of consecutive epochs are this far apart. */
const TIMELINES_PER_EPOCH = 4;

/** How one round ended. With `other_winner`, the standby that is not armed was promoted, so the step is repeated. */
type Round = { readonly kind: "killed"; readonly step: string } | { readonly kind: "no_more_steps" | "other_winner" };

interface Operation {
  readonly name: string;
  /** Begins the operation. Calls `arm` with the node whose steps are counted, just before they begin. */
  begin(scenario: FaultUnderLoad, arm: (node: PgNode) => void): Promise<void>;
  /** Whether the cluster's status shows that the operation has ended. */
  isDone(status: ClusterJson, before: PrimaryEpoch): boolean;
}

function areAllServing({ members }: ClusterJson): boolean {
  return members.every(({ open, state }) => open || state === "streaming");
}

const PROMOTION: Operation = {
  name: "a promotion",
  async begin({ cluster, before: { primary } }, arm): Promise<void> {
    // Among standbys with equal WAL the lowest ID wins. Under load, the other standby may be ahead.
    const [likelySuccessor] = await cluster.standbys();
    if (likelySuccessor) {
      arm(likelySuccessor);
      await primary.kill();
    } else {
      // A single node recovers from a crash by promoting itself.
      arm(primary);
      primary.killPostmaster();
    }
  },
  isDone: ({ primary }, before) => (primary?.epoch ?? 0) > before.epoch,
};

const REWIND: Operation = {
  // PostgreSQL from npm lacks pg_rewind.
  name: hasProgram("pg_rewind") ? "a rewind" : "the clone that replaces a rewind",
  async begin(scenario, arm): Promise<void> {
    const { cluster, before: { primary, epoch } } = scenario;
    const unreplicatedCommits = 1;
    const sql = "create table if not exists diverged (a int); insert into diverged values (1)";
    await killWithUnreplicatedWal(scenario, unreplicatedCommits, sql);
    await cluster.untilWritable(epoch);
    arm(primary);
    primary.restart();
  },
  isDone: areAllServing,
};

const CLONE: Operation = {
  name: "a clone",
  async begin({ cluster }, arm): Promise<void> {
    const standby = present((await cluster.standbys())[0], "a standby");
    const postmaster = standby.postmaster();
    arm(standby);
    await post(standby, `/v1/nodes/${standby.id}/reinit`, {});
    await until(() => standby.postmaster() !== postmaster || hasAgentExited(standby) || null, {
      what: "the clone begins",
    });
  },
  isDone: areAllServing,
};

/** The test's side of `step_killer.ts`. */
class StepKiller {
  readonly #file: string;
  /** The node that the last order was for. */
  armedNode: PgNode | null = null;

  static async create(): Promise<StepKiller> {
    const file = await Deno.makeTempFile();
    // The nodes may run as another user.
    await Deno.chmod(file, 0o666);
    return new StepKiller(file);
  }

  constructor(file: string) {
    this.#file = file;
  }

  /** The cluster options that load the killer into each node. */
  get clusterOptions(): PgClusterOptions {
    const url = `${import.meta.resolve("./step_killer.ts")}?file=${this.#file}`;
    // The flag goes right after Deno's subcommand.
    const args = RUN_PGRAFT.toSpliced(1, 0, "--preload", url);
    return { command: [Deno.execPath(), ...args], flags: { "log-level": "debug" } };
  }

  arm(node: PgNode, step: number, victim: Victim): void {
    this.armedNode = node;
    const order: KillOrder = { name: `node${node.id}`, dataDir: node.dataDir, step, victim };
    Deno.writeTextFileSync(this.#file, JSON.stringify(order));
  }

  /** Returns the step after which the victim was killed, or null if it was not. */
  killedAfter(): string | null {
    // The file is empty for a moment while the node writes it.
    const order: KillOrder | null = JSON.parse(Deno.readTextFileSync(this.#file) || "null");
    return order && "killedAfter" in order ? order.killedAfter : null;
  }

  /** Withdraws the order, and returns what `killedAfter()` did until then. */
  disarm(): string | null {
    const step = this.killedAfter();
    Deno.writeTextFileSync(this.#file, "");
    return step;
  }
}

const CASES = [
  { size: 1, operation: PROMOTION },
  { size: 3, operation: PROMOTION },
  { size: 3, operation: REWIND },
  { size: 3, operation: CLONE },
];

for (const { size, operation } of CASES) {
  const { name } = operation;
  for (const victim of VICTIMS) {
    Deno.test(`a ${size}-node cluster recovers when killing ${victim} after each step of ${name}`, async () => {
      const killer = await StepKiller.create();
      const options = { size, ...killer.clusterOptions };

      // Each round throws unless all nodes recover with every acknowledged row.
      const steps = await withPgCluster(options, (cluster) => killAfterEachStep(cluster, killer, operation, victim));

      print(`killed after: ${steps.join(", ")}`);
      assertGreaterOrEqual(steps.length, MIN_STEPS);
    });
  }
}

/** Makes a promotion create a ".ready" file for the archiver, right after its timeline history file. */
const ARCHIVING = { archive_mode: "on", archive_command: "true" };

function readyFileOf({ dataDir }: PgNode, historyFile: string): string {
  return join(dataDir, "pg_wal/archive_status", `${historyFile}.ready`);
}

/** Puts a FIFO in place of that file on every node, which blocks the next promotion. Returns the history's name. */
async function blockNextPromotion(cluster: PgCluster): Promise<string> {
  const { timeline } = present((await cluster.view()).primary, "a primary");
  const historyFile = historyFileName(timeline + TIMELINES_PER_EPOCH);
  await runTool(["mkfifo", "-m", "666", ...cluster.nodes.map((node) => readyFileOf(node, historyFile))]);
  return historyFile;
}

function untilSomeNodeHas(cluster: PgCluster, historyFile: string): Promise<PgNode> {
  return until(() => cluster.nodes.find(({ dataDir }) => existsSync(join(dataDir, "pg_wal", historyFile))) ?? null, {
    what: "a promotion has written its history",
  });
}

// Rule R19 in docs/internals/rules.md: the files of a promotion that died so early are removed before the next start.
for (const size of [1, 3]) {
  testUnderLoad(
    `a ${size}-node cluster needs no clone after a kill between a promotion's history file and first record (R19)`,
    { size, parameters: ARCHIVING },
    async ({ cluster, ledger, before }) => {
      const historyFile = await blockNextPromotion(cluster);
      before.primary.killPostmaster();
      const promoting = await untilSomeNodeHas(cluster, historyFile);

      const killedAtMs = await promoting.kill();
      for (const node of cluster.nodes) await Deno.remove(readyFileOf(node, historyFile));
      promoting.restart();

      await cluster.untilWritable(before.epoch);
      // This waits for acknowledged writes. The downtime is only printed.
      await reportDowntime(ledger, killedAtMs, `a kill during a promotion, on ${size}`);
      await cluster.settled();
      assertNotMatch(promoting.agent.process().output(), AGENT.cloning);
    },
  );
}

function hasAgentExited({ agent }: PgNode): boolean {
  return agent.process().status() !== null;
}

/** Restarts killed nodes until every node responds and all standbys stream. */
async function untilRecovered(cluster: PgCluster): Promise<void> {
  await until(async () => {
    for (const node of cluster.nodes) if (hasAgentExited(node)) node.restart();
    await Promise.all(cluster.nodes.map(({ agent }) => agent.client.read("/v1/cluster")));
    return await cluster.settled(1000);
  }, { what: "the cluster is healthy", timeoutMs: 120_000 });
}

async function untilDoneOrKilled(scenario: FaultUnderLoad, operation: Operation, killer: StepKiller): Promise<void> {
  const { cluster, before } = scenario;
  try {
    await until(async () => {
      if (killer.killedAfter() !== null) return true;
      // Do not wait for a Raft leader: the only node may have just been killed.
      const leaderTimeoutMs = 0;
      const { client } = await cluster.cluster.leader(leaderTimeoutMs);
      return operation.isDone(await client.read<ClusterJson>("/v1/cluster"), before) || null;
    }, { what: "the work is done" });
  } catch (error) {
    if (killer.killedAfter() === null) throw error;
  }
}

/** Waits until an operation that has begun is over and the cluster has recovered. */
async function finishRound(scenario: FaultUnderLoad, operation: Operation, killer: StepKiller): Promise<Round> {
  const { cluster } = scenario;
  await untilDoneOrKilled(scenario, operation, killer);
  await untilRecovered(cluster);
  const earlyKill = killer.disarm();
  // The node may have taken another step, and been killed, after the leader saw it streaming.
  await untilRecovered(cluster);
  const lateKill = killer.disarm();

  const step = lateKill ?? earlyKill;
  if (step !== null) return { kind: "killed", step };
  const isOtherPromoted = operation === PROMOTION && (await cluster.untilWritable()).primary !== killer.armedNode;
  return { kind: isOtherPromoted ? "other_winner" : "no_more_steps" };
}

/** Runs rounds under load until the operation has no further step. Returns the steps after which it killed. */
async function killAfterEachStep(
  cluster: PgCluster,
  killer: StepKiller,
  operation: Operation,
  victim: Victim,
): Promise<string[]> {
  const steps: string[] = [];
  let otherPromotions = 0;
  let hasMoreSteps = true;
  while (hasMoreSteps) {
    await underLoad(cluster, async (scenario) => {
      await operation.begin(scenario, (node) => killer.arm(node, steps.length + 1, victim));
      const round = await finishRound(scenario, operation, killer);

      if (round.kind === "killed") steps.push(round.step);
      if (round.kind === "other_winner") otherPromotions++;
      if (round.kind === "no_more_steps") hasMoreSteps = false;
      assert(otherPromotions <= MAX_OTHER_PROMOTIONS, "The armed standby does not take over");
    }, "light");
  }
  return steps;
}
