// Steps of settings_test.ts for pg_hba rules. pgraft keeps them by name in the cluster's versioned configuration, and
// writes them to each node's pg_hba.conf. This cluster starts with one rule, named "clients1".
//
// The steps run in order, while clients keep writing. `before` has the primary and its epoch at the start of a group;
// the epoch grows with each change of primary.

import { assert, assertEquals, assertMatch, assertNotMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { until } from "../../kits/nodes/mod.ts";
import { untilLogged } from "../../kits/postgres/fault_kit.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { CHANGE_TIMEOUT_MS, type FaultUnderLoad, post, ROWS, runSteps } from "../../kits/postgres/scenario_kit.ts";
import { changeConfig, rollBackConfig, runGroupUnderLoad } from "../../kits/postgres/settings_step_kit.ts";
import { SETTINGS } from "../../wording/patterns/settings.ts";

const VALID_NETWORK = "10.0.0.0/8";
/** An IPv4 address has only 32 bits. */
const INVALID_NETWORK = "10.0.0.0/33";
const INVALID_RULE = `host shop app ${INVALID_NETWORK} scram-sha-256`;
const REJECT_TEMPLATE1 = "host template1 all all reject";

async function logInToTemplate1(node: PgNode): Promise<void> {
  using _connection = await node.connect("template1");
}

async function readApi({ agent }: PgNode, path: string): Promise<string> {
  return await (await agent.client.fetch(path)).text();
}

async function untilApiShows(node: PgNode, path: string, text: RegExp): Promise<void> {
  await until(async () => assertMatch(await readApi(node, path), text), { what: `${path} shows ${text}` });
}

async function runRuleSteps(t: Deno.TestContext, { cluster, before: { primary } }: FaultUnderLoad): Promise<void> {
  const postmasterPids = (): unknown[] => cluster.nodes.map((node) => node.postmaster());
  const pidsBefore = postmasterPids();
  let versionWithRule = 0;

  await runSteps(t, cluster, [
    ["a change with an invalid rule is refused with that rule's name", async () => {
      const response = await post(primary, "/v1/config", { hba: { barred: REJECT_TEMPLATE1, office: INVALID_RULE } });

      assert(response.kind === "refused", JSON.stringify(response));
      assertMatch(response.detail, SETTINGS.officeRuleInvalid);
    }],

    ["a new rule is applied on all nodes", async () => {
      versionWithRule = await changeConfig(primary, { hba: { barred: REJECT_TEMPLATE1 }, hba_order: ["barred"] });

      for (const node of cluster.nodes) {
        await until(() => assertRejects(() => logInToTemplate1(node), Error, "rejects connection"), {
          what: `node ${node.id} rejects the login`,
        });
      }
    }],

    ["the history shows the new rule", async () => {
      await untilApiShows(primary, "/v1/config/history", /"hba.barred","from":null,"to":"host template1/);
    }],

    ["a rollback removes the rule on all nodes", async () => {
      await rollBackConfig(primary, versionWithRule - 1);

      for (const node of cluster.nodes) {
        await until(() => logInToTemplate1(node), { what: `node ${node.id} admits the login` });
      }
    }],
  ]);

  await t.step("neither change has restarted PostgreSQL", () => {
    assertEquals(postmasterPids(), pidsBefore);
  });
}

async function runLockoutSteps(t: Deno.TestContext, { cluster, before }: FaultUnderLoad): Promise<void> {
  const { primary } = before;

  await runSteps(t, cluster, [
    ["the last rule cannot be removed", async () => {
      const response = await post(primary, "/v1/config", { hba: { clients1: null } });

      assertMatch(JSON.stringify(response), /No client could log in/);
    }],

    ["a misspelled database in the last rule gets a suggestion", async () => {
      const response = await post(primary, "/v1/config", {
        hba: { clients1: "hostssl postgrse all all scram-sha-256" },
      });

      assertMatch(JSON.stringify(response), /did you mean postgres/);
    }],

    // pgraft periodically logs in as this role. Only that finds the problem, since the rules are valid.
    ["logins that fail despite valid rules are reported", async () => {
      await primary.query("alter role pgraft_login_check connection limit 0");

      await untilApiShows(primary, "/v1/explain", /New clients cannot log in/);
      await primary.query("alter role pgraft_login_check connection limit -1");
    }],

    ["the failed logins have caused no failover", async () => {
      assertEquals((await cluster.settled()).epoch, before.epoch);
    }],
  ]);
}

/** Writes the file that `@office` refers to in a node's pg_hba.conf. */
function writeOfficeFile(node: PgNode, network: string): Promise<void> {
  return Deno.writeTextFile(join(node.dataDir, "office"), network);
}

/** Repeats the switchover until it ends at this node: on a slow machine the other standby may be ahead, and win. */
async function promote(cluster: PgCluster, standby: PgNode, sinceEpoch: number): Promise<void> {
  await until(async () => {
    await post(standby, "/v1/switchover", { target: standby.id });
    return (await cluster.untilWritable(sinceEpoch)).primary === standby || null;
  }, { what: "the standby is the primary", timeoutMs: CHANGE_TIMEOUT_MS });
}

async function runInvalidOnOneNodeSteps(
  t: Deno.TestContext,
  { cluster, ledger, before }: FaultUnderLoad,
): Promise<void> {
  const [faulty] = await cluster.standbys();
  assert(faulty);

  await runSteps(t, cluster, [
    ["a rule whose file is invalid on one standby is reported", async () => {
      for (const node of cluster.nodes) await writeOfficeFile(node, node === faulty ? INVALID_NETWORK : VALID_NETWORK);

      await changeConfig(before.primary, { hba: { office: "host shop app @office scram-sha-256" } });

      await untilApiShows(before.primary, "/v1/config", /is invalid: invalid CIDR mask/);
    }],

    ["an invalid rule in that standby's own configuration file is ignored at its start", async () => {
      const { agent } = faulty;
      await Deno.writeTextFile(agent.configFile, `[postgresql.hba]\noffice = ${INVALID_RULE}\n`, { append: true });

      await agent.terminate();
      agent.restart();

      await untilLogged(faulty, /code=local_hba_ignored/);
      await cluster.settled();
    }],

    ["clients can still write after that standby's promotion", async () => {
      await promote(cluster, faulty, before.epoch);

      await ledger.untilAcknowledged(ROWS);
    }],

    ["the report is cleared once the file is corrected", async () => {
      await writeOfficeFile(faulty, VALID_NETWORK);

      await until(async () => assertNotMatch(await readApi(faulty, "/v1/config"), /is invalid/), {
        what: "no rule is reported as invalid",
      });
    }],
  ]);
}

/** Runs the steps. They leave the cluster with a new primary, and a rule named "office". */
export async function runHbaSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  await runGroupUnderLoad(t, cluster, "changing pg_hba rules:", runRuleSteps);
  await runGroupUnderLoad(t, cluster, "locking all clients out:", runLockoutSteps);
  await runGroupUnderLoad(t, cluster, "pg_hba rules that are invalid on one node:", runInvalidOnOneNodeSteps);
}
