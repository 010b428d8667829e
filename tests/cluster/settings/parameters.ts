import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { present } from "../../../base/mod.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { connectPostgres, type PgNode } from "../../kits/postgres/mod.ts";
import { routedTo, writersOf } from "../../kits/postgres/router_kit.ts";
import {
  CLONE_FROM_STANDBY,
  completeMemberTask,
  type PgTestScenario,
  post,
  ROWS,
} from "../../kits/postgres/scenario_kit.ts";
import { FAILOVER } from "../../wording/patterns/failover.ts";
import { SETTINGS } from "../../wording/patterns/settings.ts";

/** Changes parameters, and returns the new version of the configuration. */
async function setParameters(node: PgNode, parameters: Readonly<Record<string, string | null>>): Promise<number> {
  const response = await post(node, "/v1/config", { parameters });
  assert(response.kind === "ok", JSON.stringify(response));
  return (response.value as { version: number }).version;
}

interface ConfigView {
  readonly version: number;
  readonly parameters: Readonly<Record<string, string>>;
  readonly cluster: Readonly<Record<string, string>> | null;
  readonly members: readonly {
    readonly id: number;
    readonly version: number;
    readonly pending_restart: readonly string[];
    readonly pending_on_primary: readonly string[];
    readonly error: string | null;
  }[];
}

async function config({ agent }: PgNode): Promise<ConfigView> {
  const response = await agent.client.request("GET", "/v1/config");
  assert(response.kind === "ok", JSON.stringify(response));
  return response.value as ConfigView;
}

/** Waits until all members report this version of the configuration. */
async function untilAllHaveVersion(node: PgNode, version: number): Promise<ConfigView> {
  return await until(async () => {
    const view = await config(node);
    return view.members.every((member) => member.version === version) ? view : null;
  }, { what: `all have configuration ${version}` });
}

/** Waits until a condition holds for every member's report. */
async function untilAllMembers(node: PgNode, holds: (member: ConfigView["members"][number]) => boolean): Promise<void> {
  await until(async () => (await config(node)).members.every(holds) || null, {
    what: "all members report the expected pending changes",
  });
}

async function settingOf(node: PgNode, name: string): Promise<unknown> {
  const { rows } = await node.query(`show ${name}`);
  return rows[0]?.[0];
}

/** Scenarios for PostgreSQL's parameters, the cluster's settings, and restarting or recloning a node. */
export const PARAMETER_SCENARIOS: readonly PgTestScenario[] = [
  [
    "a dry run names the parameters that need a restart",
    async ({ cluster }) => {
      const parameters = { max_files_per_process: "777", work_mem: "7MB" };
      const response = await post(cluster.node(1), "/v1/config", { parameters, dry_run: true });
      assertMatch(JSON.stringify(response), /"needs_restart":\["max_files_per_process"\]/);
    },
  ],
  [
    "every node refuses keys beyond the cluster's quota",
    async ({ cluster }) => {
      const put = async (id: number, key: string): Promise<string> =>
        JSON.stringify(
          await cluster.node(id).agent.client.request("PUT", `/v1/kv/${key}`, { value: "x".repeat(600_000) }),
        );

      await runCtl(cluster, "config set kv_quota=1MB");
      assertMatch(await put(1, "first"), /"ok"/);
      for (const { id } of cluster.nodes) {
        assertMatch(await put(id, "second"), /store is full/);
      }

      await runCtl(cluster, "config set kv_quota=64MB");
      assertMatch(await put(2, "second"), /"ok"/);
    },
  ],
  [
    "a token with the operate permission can't set tags that exclude a synchronous standby",
    async ({ cluster }) => {
      const token = (await runCtl(cluster, "token create daily --permission operate")).trim();
      for (
        const [tags, status] of [[{ nosync: true }, 403], [{ cascade_from: 2 }, 403], [{ nosync: false }, 200]] as const
      ) {
        const response = await cluster.node(1).agent.client.fetchUnauthenticated("/v1/nodes/3/tags", {
          method: "PUT",
          headers: { authorization: `Bearer ${token}` },
          body: JSON.stringify(tags),
        });
        assertEquals(response.status, status, await response.text());
      }
    },
  ],
  [
    "a reloadable parameter is applied on all nodes at once",
    async ({ cluster }) => {
      assertMatch(await runCtl(cluster, "config set work_mem=7MB"), /^Version \d+ is applied\n[^\n]*\n$/);
      for (const node of cluster.nodes) {
        assertEquals(await settingOf(node, "work_mem"), "7MB");
        await until(async () => {
          const { client } = node.agent;
          const response = await client.request("GET", "/v1/restart");
          return response.kind === "ok" || null;
        }, { what: `node ${node.id} allows the next restart` });
      }
    },
  ],
  [
    "a managed or invalid parameter is rejected with the reason",
    async (scenario) => {
      const { before: { primary } } = scenario;
      const before = await config(primary);
      for (
        const [parameters, error] of [
          [{ fsync: "off" }, /lose data/],
          [{ synchronous_commit: "off" }, /synchronous_mode/],
          [{ work_mem: "many" }, /invalid value for parameter "work_mem"/],
          [{ nosuch: "1" }, /unrecognized configuration parameter "nosuch"/],
          [{ work_men: "1MB" }, SETTINGS.parameterSuggestion],
          [{ session_preload_libraries: "auto_explan" }, /"auto_explan".*did you mean auto_explain/],
          [{ shared_preload_libraries: "pg_stat_statement" }, /did you mean pg_stat_statements/],
          [{ shared_preload_libraries: "auto_explain", "auto_explain.log_format": "jsno" }, /invalid value/],
          [{ shared_preload_libraries: '"auto_explain,pg_stat_statements"' }, /could not access file/],
          [{ local_preload_libraries: "auto_explain" }, /plugins.auto_explain/],
          [{ client_encoding: "MULE_INTERNAL" }, /invalid value for parameter "client_encoding"/],
          [{ default_tablespace: "nosuch" }, /nosuch/],
          [{ shared_buffers: "4TB" }, /would not start/],
          [{ max_connections: "4" }, /must be less than "?max_connections/],
          [{ "router.max_lagg": "1MB" }, /did you mean router.max_lag/],
          [{ "work mem": "1MB" }, /not a valid parameter name/],
        ] as const
      ) {
        const response = await post(primary, "/v1/config", { parameters });
        assert(response.kind !== "ok", JSON.stringify(response));
        assertMatch(response.detail, error);
      }

      // A change that is based on an outdated version is rejected too.
      const stale = { parameters: { work_mem: "9MB" }, expected_version: 1 };
      const conflict = await post(primary, "/v1/config", stale);
      assert(conflict.kind !== "ok");
      assertMatch(conflict.detail, /review the changes and try again/);
      assertEquals((await config(primary)).version, before.version);
    },
  ],
  [
    "cluster settings are versioned and rolled back together with parameters",
    async (scenario) => {
      const { cluster, before: { primary } } = scenario;
      const { version: before, cluster: originalSettings } = await config(primary);
      assertEquals(originalSettings, {
        synchronous_mode: "quorum",
        maximum_lag_on_failover: "1MB",
        failover_timeout: "10s",
        kv_quota: "64MB",
        survive: "node",
      });

      const strictMode = { synchronous_mode: "strict" };
      const { client } = primary.agent;
      const request = { mode: "strict", author: "ann", comment: "an audit" };
      await client.request("PUT", "/v1/synchronous-mode", request);

      for (
        const [settings, error] of [
          [{ synchronous_mode: "sync" }, /quorum, strict, off/],
          [{ maximum_lag_on_failover: "much" }, /a size from/],
          [{ agent_grace: "1s" }, /Unknown cluster setting/],
        ] as const
      ) {
        const response = await post(primary, "/v1/config", { cluster: settings });
        assert(response.kind !== "ok", JSON.stringify(response));
        assertMatch(response.detail, error);
      }
      const misplaced = await post(primary, "/v1/config", { parameters: strictMode });
      assert(misplaced.kind !== "ok");
      assertMatch(misplaced.detail, /a pgraft setting/);

      const both = await post(primary, "/v1/config", {
        parameters: { work_mem: "5MB" },
        cluster: { maximum_lag_on_failover: 4096 },
      });
      assert(both.kind === "ok", JSON.stringify(both));
      await scenario.ledger.untilAcknowledged(ROWS);
      const now = await config(primary);
      assertEquals(now.cluster, {
        ...strictMode,
        maximum_lag_on_failover: "4kB",
        failover_timeout: "10s",
        kv_quota: "64MB",
        survive: "node",
      });
      assertEquals((await cluster.explain()).mode, "strict");

      const history = await client.request("GET", "/v1/config/history");
      assert(history.kind === "ok");
      const { versions } = history.value as { versions: { author: string; comment: string; changes: unknown }[] };
      assertEquals(versions.slice(0, 2).map(({ author, comment, changes }) => [author, comment, changes]), [
        ["token token_file", "", [{ name: "maximum_lag_on_failover", from: "1MB", to: "4kB" }, {
          name: "work_mem",
          from: "7MB",
          to: "5MB",
        }]],
        ["ann (token token_file)", "an audit", [{ name: "synchronous_mode", from: "quorum", to: "strict" }]],
      ]);

      const rollback = await post(primary, "/v1/config/rollback", { version: before });
      assert(rollback.kind === "ok", JSON.stringify(rollback));
      assertEquals((await config(primary)).cluster, originalSettings);
      assertEquals((await cluster.explain()).mode, "quorum");
    },
  ],
  [
    "a pgraft setting is applied on every node without a restart",
    async ({ cluster }) => {
      const address = writersOf(cluster.node(2));
      using _held = await connectPostgres({ address: address, timeoutMs: 15_000 });

      await runCtl(cluster, "config set api.metrics_aliases=patroni router.max_connections=1 app.tenant=7");
      for (const node of cluster.nodes) {
        assertMatch(await (await node.agent.client.fetchUnauthenticated("/metrics", {})).text(), /^patroni_/m);
        assertEquals(await settingOf(node, "app.tenant"), "7");
      }
      await assertRejects(() => routedTo(address), Error, "too many connections (limit 1)");
      assertMatch(await runCtl(cluster, "config export"), /^\[router\]\nmax_connections = 1$/m);

      await runCtl(cluster, "config set --unset api.metrics_aliases --unset router.max_connections --unset app.tenant");
      await routedTo(address);
    },
  ],
  [
    "values of ALTER SYSTEM are reported, and config adopt or config set replaces them on all nodes",
    async ({ cluster, before: { primary } }) => {
      const standby = present((await cluster.standbys())[0], "a standby");
      await primary.query("alter system set temp_buffers = '9MB'");
      await standby.query("alter system set temp_buffers = '10MB'");
      await standby.query("alter system set geqo_effort = 7");
      assertMatch((await tryCtl(cluster, "health doctor")).out, /ALTER\s+SYSTEM\s+was\s+used[^]*config adopt/);

      await runCtl(cluster, "config set geqo_effort=6");
      await runCtl(cluster, "config adopt --yes");

      for (const node of cluster.nodes) {
        assertEquals([await settingOf(node, "temp_buffers"), await settingOf(node, "geqo_effort")], ["9MB", "6"]);
      }
      assertMatch(await runCtl(cluster, "config adopt"), SETTINGS.nothingToAdopt);
    },
  ],
  [
    "a standby with a lower max_connections than the new primary restarts automatically (T30)",
    async (scenario) => {
      const { cluster, ledger, before: { primary } } = scenario;
      const [standby] = await cluster.standbys();
      assert(standby);

      const version = await setParameters(primary, { max_connections: "130" });
      await until(async () => {
        const { members } = await config(primary);
        return members.every((member) =>
          member.version === version && member.pending_restart.includes("max_connections")
        ) ||
          null;
      }, { what: "all members report a pending restart" });

      // Only the future primary is restarted with the higher limit.
      await completeMemberTask(cluster, standby, "restart");
      const { epoch } = await cluster.settled();
      await post(primary, "/v1/switchover", { target: standby.id });
      await cluster.untilWritable(epoch);
      await ledger.untilAcknowledged(ROWS);
      await cluster.settled();

      for (const node of cluster.nodes) {
        await until(async () => await settingOf(node, "max_connections") === "130" || null, {
          what: `node ${node.id} has the new max_connections`,
        });
      }
    },
  ],
  [
    "a lower max_connections is applied on the primary first, and then on the standbys (T30)",
    async (scenario) => {
      const { cluster, before: { primary } } = scenario;
      const names = ["max_connections"];
      await setParameters(primary, { max_connections: null });
      await untilAllMembers(
        primary,
        ({ id, ...member }) =>
          id === primary.id
            ? member.pending_restart.join() === names.join()
            : member.pending_on_primary.join() === names.join(),
      );

      await completeMemberTask(cluster, primary, "restart");
      const { primary: next } = await cluster.settled();
      assert(next.id !== primary.id);
      assertEquals(await settingOf(next, "max_connections"), "100");

      await untilAllMembers(next, (member) => member.pending_on_primary.length === 0);
      for (const { id, pending_restart } of (await config(next)).members) {
        if (pending_restart.length > 0) {
          await completeMemberTask(cluster, cluster.node(id), "restart");
        }
      }
      for (const node of cluster.nodes) {
        assertEquals(await settingOf(node, "max_connections"), "100");
      }
      await untilAllMembers(next, (member) => member.pending_restart.length === 0);
    },
  ],
  [
    "a node that can't start with a value keeps its previous configuration, and reports the error",
    async (scenario) => {
      const { cluster, before: { primary } } = scenario;
      const [standby] = await cluster.standbys();
      assert(standby);
      const { version: goodVersion } = await config(primary);

      // No machine has pages of 3 MB. Some builds reject any size but the default, so it is set only if necessary.
      const hasHugePages = Number(await Deno.readTextFile("/proc/sys/vm/nr_hugepages")) > 0;
      await untilAllHaveVersion(
        primary,
        await setParameters(primary, { huge_pages: "on", huge_page_size: hasHugePages ? "3MB" : "0" }),
      );
      await completeMemberTask(cluster, standby, "restart");

      const { members } = await config(primary);
      const fault = members.find(({ id }) => id === standby.id)?.error ?? "";
      assertMatch(fault, /failed to start with configuration/);
      const later = await tryCtl(cluster, "config set work_mem=6MB");
      assertMatch(later.out, /rejected the change: PostgreSQL failed to start/);

      const rollback = await post(primary, "/v1/config/rollback", { version: goodVersion });
      assert(rollback.kind === "ok", JSON.stringify(rollback));
      const { version } = rollback.value as { version: number };
      const view = await untilAllHaveVersion(primary, version);
      assertEquals(view.members.map((member) => member.error), [null, null, null]);
      assertEquals(view.parameters["huge_pages"], undefined);
    },
  ],
  ["restarting the primary switches over first", async (scenario) => {
    const { cluster, before: { primary, epoch } } = scenario;

    await completeMemberTask(cluster, primary, "restart");

    const next = await cluster.settled();
    assert(next.epoch > epoch && next.primary.id !== primary.id);
    const [record] = await cluster.history();
    assertEquals(record?.kind, "switchover");
    // A server that was stopped on purpose is no failure, and nothing more is asked of it.
    assert(!/PostgreSQL is not running in/.test(cluster.output()));
  }],
  [
    "reinit clones a standby again, and is refused for the primary",
    async (scenario) => {
      const { cluster, before: { primary } } = scenario;
      const [standby] = await cluster.standbys();
      assert(standby);
      const refused = await post(primary, `/v1/nodes/${primary.id}/reinit`, {});
      assert(refused.kind !== "ok");
      assertMatch(refused.detail, FAILOVER.isPrimary);

      await completeMemberTask(cluster, standby, "reinit");
    },
  ],
  CLONE_FROM_STANDBY,
  [
    "a standby streams from its cascade_from source, and from the primary while that is down",
    async (scenario) => {
      const { cluster, before: { primary } } = scenario;
      const [standby, source] = await cluster.standbys();
      assert(standby && source);
      const cascade = async (from: number | null): Promise<void> => {
        const path = `/v1/nodes/${standby.id}/tags`;
        const { client } = primary.agent;
        const response = await client.request("PUT", path, { cascade_from: from });
        assert(response.kind === "ok", JSON.stringify(response));
      };
      const untilStreamsFrom = (node: PgNode): Promise<true> =>
        until(async () => {
          const sql = "select sender_port from pg_stat_wal_receiver where status = 'streaming'";
          const { rows } = await standby.query(sql);
          return rows[0]?.[0] === String(node.port) || null;
        }, { what: `node ${standby.id} streams from node ${node.id}` });

      await cascade(source.id);
      await untilStreamsFrom(source);

      await source.kill();
      await untilStreamsFrom(primary);

      source.restart();
      await untilStreamsFrom(source);

      // A change of tags is refused until the primary's node knows of a standby that can confirm commits.
      await until(async () => {
        const { sync } = await primary.agent.client.read<ClusterJson>("/v1/cluster");
        return sync?.standbys.includes(source.id) || null;
      }, { what: `node ${source.id} is a synchronous standby again` });
      await cascade(null);
      await untilStreamsFrom(primary);
    },
  ],
];
