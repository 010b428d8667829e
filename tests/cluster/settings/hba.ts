import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { messageOf } from "../../../base/mod.ts";
import { okValue, until } from "../../kits/nodes/mod.ts";
import { untilLogged } from "../../kits/postgres/fault_kit.ts";
import type { PgNode } from "../../kits/postgres/mod.ts";
import { CHANGE_TIMEOUT_MS, type PgTestScenario, post, ROWS } from "../../kits/postgres/scenario_kit.ts";
import { SETTINGS } from "../../wording/patterns/settings.ts";

const INVALID_RULE = "host shop app 10.0.0.0/33 scram-sha-256";

/** Waits until a login to template1 has the expected result on all nodes. */
async function untilLogins(nodes: readonly PgNode[], expected: RegExp): Promise<void> {
  for (const node of nodes) {
    await until(async () => {
      try {
        using _connection = await node.connect("template1");
        return expected.test("admitted") || null;
      } catch (error) {
        return expected.test(messageOf(error)) || null;
      }
    }, { what: `a login on node ${node.id} ends with ${expected}` });
  }
}

async function untilShown({ agent }: PgNode, path: string, text: RegExp): Promise<void> {
  await until(async () => {
    assertMatch(await (await agent.client.fetch(path)).text(), text);
    return true;
  }, { what: `${path} shows ${text}` });
}

async function changeConfig(node: PgNode, body: unknown): Promise<number> {
  const { version } = okValue(await post(node, "/v1/config", body)) as { version: number };
  return version;
}

/** Scenarios for the cluster's pg_hba rules and for the check that clients can log in. */
export const HBA_SCENARIOS: readonly PgTestScenario[] = [
  [
    "a pg_hba rule is applied on all nodes without a restart, and a rollback removes it",
    async ({ cluster, before: { primary } }) => {
      const postmasters = cluster.nodes.map((node) => node.postmaster());
      const hba = { barred: "host template1 all all reject" };
      const refused = await post(primary, "/v1/config", { hba: { ...hba, office: INVALID_RULE } });
      assert(refused.kind === "refused", JSON.stringify(refused));
      assertMatch(refused.detail, SETTINGS.officeRuleInvalid);

      const version = await changeConfig(primary, { hba, hba_order: ["barred"] });
      await untilLogins(cluster.nodes, /rejects connection/);
      await untilShown(primary, "/v1/config/history", /"hba.barred","from":null,"to":"host template1/);

      okValue(await post(primary, "/v1/config/rollback", { version: version - 1 }));
      await untilLogins(cluster.nodes, /admitted/);
      assertEquals(cluster.nodes.map((node) => node.postmaster()), postmasters);
    },
  ],
  [
    "the last rule can't be removed, and other login failures are reported without a failover",
    async ({ cluster, before: { primary, epoch } }) => {
      const last = await post(primary, "/v1/config", { hba: { clients1: null } });
      assertMatch(JSON.stringify(last), /No client could log in/);
      const typo = await post(primary, "/v1/config", { hba: { clients1: "hostssl postgrse all all scram-sha-256" } });
      assertMatch(JSON.stringify(typo), /did you mean postgres/);

      // Only a real login finds this: the rules are valid, and superusers can connect.
      await primary.query("alter role pgraft_login_check connection limit 0");
      await untilShown(primary, "/v1/explain", /New clients cannot log in/);
      await primary.query("alter role pgraft_login_check connection limit -1");
      assertEquals((await cluster.settled()).epoch, epoch);
    },
  ],
  [
    "a pg_hba rule that is invalid on a standby locks no client out after its promotion",
    async ({ cluster, ledger, before: { primary, epoch } }) => {
      const [standby] = await cluster.standbys();
      assert(standby);
      // The file that the rule names is wrong on the standby alone.
      for (const node of cluster.nodes) {
        const address = `10.0.0.0/${node === standby ? 33 : 8}`;
        await Deno.writeTextFile(join(node.dataDir, "office"), address);
      }
      await changeConfig(primary, { hba: { office: "host shop app @office scram-sha-256" } });
      await untilShown(primary, "/v1/config", /is invalid: invalid CIDR mask/);

      await Deno.writeTextFile(standby.agent.configFile, `[postgresql.hba]\noffice = ${INVALID_RULE}\n`, {
        append: true,
      });
      await standby.agent.terminate();
      standby.agent.restart();
      await untilLogged(standby, /code=local_hba_ignored/);
      await cluster.settled();

      await until(async () => {
        // On a slow machine the other standby may be ahead, and win.
        await post(standby, "/v1/switchover", { target: standby.id });
        return (await cluster.untilWritable(epoch)).primary === standby || null;
      }, { what: "the standby is the primary", timeoutMs: CHANGE_TIMEOUT_MS });
      await ledger.untilAcknowledged(ROWS);

      await Deno.writeTextFile(join(standby.dataDir, "office"), "10.0.0.0/8");
      await untilShown(standby, "/v1/config", /^(?![^]*is invalid)/);
    },
  ],
];
