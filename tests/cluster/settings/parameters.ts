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

async function set(node: PgNode, parameters: Readonly<Record<string, string | null>>): Promise<number> {
  const answer = await post(node, "/v1/config", { parameters });
  assert(answer.kind === "ok", JSON.stringify(answer));
  return (answer.value as { version: number }).version;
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
  const answer = await agent.client.request("GET", "/v1/config");
  assert(answer.kind === "ok", JSON.stringify(answer));
  return answer.value as ConfigView;
}

/** Waits until all members have told that they have a version. */
async function whenAllHave(node: PgNode, version: number): Promise<ConfigView> {
  return await until(async () => {
    const seen = await config(node);
    return seen.members.every((one) => one.version === version) ? seen : null;
  }, { what: `all have configuration ${version}` });
}

/** Waits until all members tell what holds. */
async function whenPending(node: PgNode, holds: (member: ConfigView["members"][number]) => boolean): Promise<void> {
  await until(async () => (await config(node)).members.every(holds) || null, { what: "all tell what they wait for" });
}

async function settingOf(node: PgNode, name: string): Promise<unknown> {
  const { rows } = await node.query(`show ${name}`);
  return rows[0]?.[0];
}

/** PostgreSQL's parameters, and what members are asked to do. */
export const PARAMETER_SCENARIOS: readonly PgTestScenario[] = [
  [
    "a dry run names the parameters that need a restart",
    async ({ cluster }) => {
      const parameters = { max_files_per_process: "777", work_mem: "7MB" };
      const answer = await post(cluster.node(1), "/v1/config", { parameters, dry_run: true });
      assertMatch(JSON.stringify(answer), /"needs_restart":\["max_files_per_process"\]/);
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
    "a token for daily operations can't keep standbys from confirming commits",
    async ({ cluster }) => {
      const token = (await runCtl(cluster, "token create daily --permission operate")).trim();
      for (
        const [tags, status] of [[{ nosync: true }, 403], [{ cascade_from: 2 }, 403], [{ nosync: false }, 200]] as const
      ) {
        const answer = await cluster.node(1).agent.client.fetchUnauthenticated("/v1/nodes/3/tags", {
          method: "PUT",
          headers: { authorization: `Bearer ${token}` },
          body: JSON.stringify(tags),
        });
        assertEquals(answer.status, status, await answer.text());
      }
    },
  ],
  [
    "what can change while a server runs counts at once, everywhere",
    async ({ cluster }) => {
      assertMatch(await runCtl(cluster, "config set work_mem=7MB"), /^Version \d+ is applied\n[^\n]*\n$/);
      for (const node of cluster.nodes) {
        assertEquals(await settingOf(node, "work_mem"), "7MB");
        await until(async () => {
          const { client } = node.agent;
          const answer = await client.request("GET", "/v1/restart");
          return answer.kind === "ok" || null;
        }, { what: `node ${node.id} lets the next one be restarted` });
      }
    },
  ],
  [
    "what is pgraft's, or PostgreSQL does not take, is refused with the reason",
    async (scenario) => {
      const { before: { primary } } = scenario;
      const before = await config(primary);
      for (
        const [parameters, why] of [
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
        const answer = await post(primary, "/v1/config", { parameters });
        assert(answer.kind !== "ok", JSON.stringify(answer));
        assertMatch(answer.detail, why);
      }
      const stale = { parameters: { work_mem: "9MB" }, expected_version: 1 };
      const late = await post(primary, "/v1/config", stale);
      assert(late.kind !== "ok");
      assertMatch(late.detail, /review the changes and try again/);
      assertEquals((await config(primary)).version, before.version);
    },
  ],
  [
    "the cluster's settings have versions as parameters have, and go back with them",
    async (scenario) => {
      const { cluster, before: { primary } } = scenario;
      const { version: before, cluster: former } = await config(primary);
      assertEquals(former, {
        synchronous_mode: "quorum",
        maximum_lag_on_failover: "1MB",
        failover_timeout: "10s",
        kv_quota: "64MB",
        survive: "node",
      });
      const settled = { synchronous_mode: "strict" };
      const { client } = primary.agent;
      const by = { mode: "strict", author: "ann", comment: "an audit" };
      await client.request("PUT", "/v1/synchronous-mode", by);
      for (
        const [given, why] of [
          [{ synchronous_mode: "sync" }, /quorum, strict, off/],
          [{ maximum_lag_on_failover: "much" }, /a size from/],
          [{ agent_grace: "1s" }, /Unknown cluster setting/],
        ] as const
      ) {
        const answer = await post(primary, "/v1/config", { cluster: given });
        assert(answer.kind !== "ok", JSON.stringify(answer));
        assertMatch(answer.detail, why);
      }
      const misplaced = await post(primary, "/v1/config", { parameters: settled });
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
        ...settled,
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
      const back = await post(primary, "/v1/config/rollback", { version: before });
      assert(back.kind === "ok", JSON.stringify(back));
      assertEquals((await config(primary)).cluster, former);
      assertEquals((await cluster.explain()).mode, "quorum");
    },
  ],
  [
    "a setting of pgraft counts on every node without a restart",
    async ({ cluster }) => {
      const place = writersOf(cluster.node(2));
      using _held = await connectPostgres({ place, timeoutMs: 15_000 });
      await runCtl(cluster, "config set api.metrics_aliases=patroni router.max_connections=1 app.tenant=7");
      for (const node of cluster.nodes) {
        assertMatch(await (await node.agent.client.fetchUnauthenticated("/metrics", {})).text(), /^patroni_/m);
        assertEquals(await settingOf(node, "app.tenant"), "7");
      }
      await assertRejects(() => routedTo(place), Error, "too many connections (limit 1)");
      assertMatch(await runCtl(cluster, "config export"), /^\[router\]\nmax_connections = 1$/m);
      await runCtl(cluster, "config set --unset api.metrics_aliases --unset router.max_connections --unset app.tenant");
      await routedTo(place);
    },
  ],
  [
    "what ALTER SYSTEM has set is noticed, and is taken over for all or replaced by config set",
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
    "a standby with less than a new primary restarts by itself, and streams (T30)",
    async (scenario) => {
      const { cluster, ledger, before: { primary } } = scenario;
      const [standby] = await cluster.standbys();
      assert(standby);
      const version = await set(primary, { max_connections: "130" });
      await until(async () => {
        const { members } = await config(primary);
        return members.every((one) => one.version === version && one.pending_restart.includes("max_connections")) ||
          null;
      }, { what: "all tell that they wait for a restart" });
      await completeMemberTask(cluster, standby, "restart");
      const { epoch } = await cluster.settled();
      await post(primary, "/v1/switchover", { target: standby.id });
      await cluster.opened(epoch);
      await ledger.untilAcknowledged(ROWS);
      await cluster.settled();
      for (const node of cluster.nodes) {
        await until(async () => await settingOf(node, "max_connections") === "130" || null, {
          what: `node ${node.id} has as much`,
        });
      }
    },
  ],
  [
    "what standbys must match goes down with a change of primary, then on the others (T30)",
    async (scenario) => {
      const { cluster, before: { primary } } = scenario;
      const names = ["max_connections"];
      await set(primary, { max_connections: null });
      await whenPending(
        primary,
        ({ id, ...one }) =>
          id === primary.id
            ? one.pending_restart.join() === names.join()
            : one.pending_on_primary.join() === names.join(),
      );
      await completeMemberTask(cluster, primary, "restart");
      const { primary: next } = await cluster.settled();
      assert(next.id !== primary.id);
      assertEquals(await settingOf(next, "max_connections"), "100");
      await whenPending(next, (one) => one.pending_on_primary.length === 0);
      for (const { id, pending_restart } of (await config(next)).members) {
        if (pending_restart.length > 0) {
          await completeMemberTask(cluster, cluster.node(id), "restart");
        }
      }
      for (const node of cluster.nodes) {
        assertEquals(await settingOf(node, "max_connections"), "100");
      }
      await whenPending(next, (one) => one.pending_restart.length === 0);
    },
  ],
  [
    "a node that can't start with a value keeps the ones before, and says so",
    async (scenario) => {
      const { cluster, before: { primary } } = scenario;
      const [standby] = await cluster.standbys();
      assert(standby);
      const { version: good } = await config(primary);
      // No machine has pages of 3 MB. Some builds reject any size but the default, so it is set only if necessary.
      const hasHugePages = Number(await Deno.readTextFile("/proc/sys/vm/nr_hugepages")) > 0;
      await whenAllHave(primary, await set(primary, { huge_pages: "on", huge_page_size: hasHugePages ? "3MB" : "0" }));
      await completeMemberTask(cluster, standby, "restart");
      const { members } = await config(primary);
      const fault = members.find(({ id }) => id === standby.id)?.error ?? "";
      assertMatch(fault, /failed to start with configuration/);
      const later = await tryCtl(cluster, "config set work_mem=6MB");
      assertMatch(later.out, /rejected the change: PostgreSQL failed to start/);
      const back = await post(primary, "/v1/config/rollback", { version: good });
      assert(back.kind === "ok", JSON.stringify(back));
      const { version } = back.value as { version: number };
      const seen = await whenAllHave(primary, version);
      assertEquals(seen.members.map((one) => one.error), [null, null, null]);
      assertEquals(seen.parameters["huge_pages"], undefined);
    },
  ],
  ["a primary that is restarted hands its before over first", async (scenario) => {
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
    "a standby takes a new copy of the data when asked to, the primary never",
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
    "a standby streams from another that is named for it, and from the primary when that one dies",
    async (scenario) => {
      const { cluster, before: { primary } } = scenario;
      const [standby, source] = await cluster.standbys();
      assert(standby && source);
      const cascade = async (from: number | null): Promise<void> => {
        const path = `/v1/nodes/${standby.id}/tags`;
        const { client } = primary.agent;
        const answer = await client.request("PUT", path, { cascade_from: from });
        assert(answer.kind === "ok", JSON.stringify(answer));
      };
      const untilFrom = (node: PgNode): Promise<true> =>
        until(async () => {
          const sql = "select sender_port from pg_stat_wal_receiver where status = 'streaming'";
          const { rows } = await standby.query(sql);
          return rows[0]?.[0] === String(node.port) || null;
        }, { what: `node ${standby.id} streams from node ${node.id}` });
      await cascade(source.id);
      await untilFrom(source);
      await source.kill();
      await untilFrom(primary);
      source.restart();
      await untilFrom(source);
      // A change of tags is refused until the primary's node knows of a standby that can confirm commits.
      await until(async () => {
        const { sync } = await primary.agent.client.read<ClusterJson>("/v1/cluster");
        return sync?.standbys.includes(source.id) || null;
      }, { what: `node ${source.id} is a synchronous standby again` });
      await cascade(null);
      await untilFrom(primary);
    },
  ],
];
