/**
 * Kills the server, the agent or both after every step of a promotion, a rewind and a clone. Round N kills after step
 * N, until no step is left. The test passes its order to `step_killer.ts`, inside the node, through a file.
 *
 * @module
 */
import { assert } from "@std/assert";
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
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { type FaultUnderLoad, post, underLoad } from "../../kits/postgres/scenario_kit.ts";
import { AGENT } from "../../wording/patterns/agent.ts";
import type { KillOrder, Victim } from "./step_killer.ts";

const VICTIMS: readonly Victim[] = ["the server", "the agent", "both"];
/** How often in one test the standby that is not armed may take over, before the test gives up. */
const MAX_OTHER_WINNERS = 5;

/** How one round ended. With `other_winner`, the armed node did not do the work, so the step must be tried again. */
type Round = { readonly kind: "killed"; readonly step: string } | { readonly kind: "no_more_steps" | "other_winner" };

/** Begins an operation. It calls `arm` with the node whose steps are counted, just before they begin. */
type Operation = (scenario: FaultUnderLoad, arm: (node: PgNode) => void) => Promise<void>;

const takeover: Operation = async ({ cluster, before: { primary } }, arm) => {
  // Among equal positions the lowest ID wins. Under load, the other standby may be ahead.
  const [first = primary] = await cluster.standbys();
  arm(first);
  if (first === primary) primary.killPostmaster();
  else await primary.kill();
};

const rewind: Operation = async (scenario, arm) => {
  const { cluster, before: { primary, epoch } } = scenario;
  await killWithUnreplicatedWal(
    scenario,
    1,
    "create table if not exists diverged (a int); insert into diverged values (1)",
  );
  await cluster.untilWritable(epoch);
  arm(primary);
  primary.restart();
};

const clone: Operation = async ({ cluster }, arm) => {
  const standby = present((await cluster.standbys())[0], "a standby");
  const before = standby.postmaster();
  arm(standby);
  await post(standby, `/v1/nodes/${standby.id}/reinit`, {});
  await until(() => standby.postmaster() !== before || standby.agent.process().status() !== null || null, {
    what: "the clone begins",
  });
};

/** Restarts killed nodes until every node responds and all standbys stream. */
async function untilRecovered(cluster: PgCluster): Promise<void> {
  await until(async () => {
    for (const node of cluster.nodes) if (node.agent.process().status() !== null) node.restart();
    await Promise.all(cluster.nodes.map(({ agent }) => agent.client.read("/v1/cluster")));
    return await cluster.settled(1000);
  }, { what: "the cluster is healthy", timeoutMs: 120_000 });
}

/** Runs the operation once, kills the victim after step number `step`, and waits for the cluster to recover. */
async function killAfter(
  scenario: FaultUnderLoad,
  operation: Operation,
  file: string,
  step: number,
  victim: Victim,
): Promise<Round> {
  const { cluster, before } = scenario;
  const killedAfter = (): string | null => {
    // The file is empty for a moment while the node writes it.
    const order: KillOrder | null = JSON.parse(Deno.readTextFileSync(file) || "null");
    return order && "killedAfter" in order ? order.killedAfter : null;
  };

  let armedId = 0;
  await operation(scenario, ({ id, dataDir }) => {
    armedId = id;
    Deno.writeTextFileSync(file, JSON.stringify({ name: `node${id}`, dataDir, step, victim }));
  });

  await until(async () => {
    // Do not wait for a leader: the only node may have just been killed.
    const { client } = await cluster.cluster.leader(0);
    const { primary, members } = await client.read<ClusterJson>("/v1/cluster");
    const isDone = operation === takeover
      ? (primary?.epoch ?? 0) > before.epoch
      : members.every(({ open, state }) => open || state === "streaming");
    return isDone || null;
  }, { what: "the work is done", abortIf: () => killedAfter() === null ? null : new Error("killed") }).catch(
    (error) => {
      if (killedAfter() === null) throw error;
    },
  );
  await untilRecovered(cluster);

  const disarm = (): string | null => {
    const what = killedAfter();
    Deno.writeTextFileSync(file, "");
    return what;
  };
  const earlier = disarm();
  // The node may have taken another step, and been killed, after the leader saw it streaming.
  await untilRecovered(cluster);
  const what = disarm() ?? earlier;
  if (what !== null) return { kind: "killed", step: what };

  const hasOtherWon = operation === takeover && (await cluster.untilWritable()).primary.id !== armedId;
  return { kind: hasOtherWon ? "other_winner" : "no_more_steps" };
}

const OPERATIONS: readonly [name: string, size: number, operation: Operation][] = [
  ["a promotion", 1, takeover],
  ["a promotion", 3, takeover],
  ["a rewind", 3, rewind],
  ["a clone", 3, clone],
];

for (const [name, size, operation] of OPERATIONS) {
  for (const victim of VICTIMS) {
    Deno.test(`a ${size}-node cluster recovers when killing ${victim} after each step of ${name}`, async () => {
      const file = await Deno.makeTempFile();
      await Deno.chmod(file, 0o666);
      const killer = `${import.meta.resolve("./step_killer.ts")}?file=${file}`;
      const command = [Deno.execPath(), ...RUN_PGRAFT.toSpliced(1, 0, "--preload", killer)];
      const steps: string[] = [];
      let otherWinners = 0;

      await withPgCluster({ size, command, flags: { "log-level": "debug" } }, async (cluster) => {
        for (let isOver = false; !isOver;) {
          await underLoad(cluster, async (scenario) => {
            const round = await killAfter(scenario, operation, file, steps.length + 1, victim);
            if (round.kind === "killed") steps.push(round.step);
            if (round.kind === "other_winner") otherWinners++;
            assert(otherWinners <= MAX_OTHER_WINNERS, "The armed standby does not take over");
            isOver = round.kind === "no_more_steps";
          }, "light");
        }
      });

      print(`killed after: ${steps.join(", ")}`);
      // Guards against a step killer that no longer recognizes the steps.
      assert(steps.length >= 3);
    });
  }
}

for (const size of [1, 3]) {
  const parameters = { archive_mode: "on", archive_command: "true" };
  testUnderLoad(
    `R19: a ${size}-node cluster recovers from a kill between a promotion's history file and first record`,
    {
      size,
      parameters,
    },
    async (
      { cluster, ledger, before },
    ) => {
      // A FIFO blocks the promotion right after it has written its history file. The next timeline is 4 higher.
      const history = historyFileName(present((await cluster.view()).primary, "a primary").timeline + 4);
      const pipeOf = ({ dataDir }: PgNode): string => join(dataDir, "pg_wal/archive_status", `${history}.ready`);
      const args = ["-m", "666", ...cluster.nodes.map(pipeOf)];
      assert((await new Deno.Command("mkfifo", { args }).output()).success);

      before.primary.killPostmaster();
      const winner = await until(
        () => cluster.nodes.find(({ dataDir }) => existsSync(join(dataDir, "pg_wal", history))) ?? null,
        {
          what: "a promotion has written its history",
        },
      );

      const sinceMs = await winner.kill();
      for (const node of cluster.nodes) await Deno.remove(pipeOf(node));
      winner.restart();

      await cluster.untilWritable(before.epoch);
      await reportDowntime(ledger, sinceMs, `a kill during a promotion, on ${size}`);
      await cluster.settled();
      assert(!AGENT.cloning.test(winner.agent.process().output()));
    },
  );
}
