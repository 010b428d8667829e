// Steps of settings_test.ts for the cluster's configuration, and for restarting or recloning a node.
//
// The configuration is versioned, and holds PostgreSQL's parameters and pgraft's own settings. The steps run in order
// on three nodes, while clients keep writing; no acknowledged row may be lost. `before` has the primary and its epoch
// at the start of a step or group. The epoch grows with each change of primary.

import {
  assert,
  assertEquals,
  assertGreater,
  assertMatch,
  assertNotEquals,
  assertNotMatch,
  assertRejects,
} from "@std/assert";
import { present } from "../../../base/mod.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { okValue, until } from "../../kits/nodes/mod.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { connectPostgres, type PgCluster, type PgNode } from "../../kits/postgres/mod.ts";
import { routedTo, writersOf } from "../../kits/postgres/router_kit.ts";
import {
  CLONE_FROM_STANDBY,
  completeMemberTask,
  type FaultUnderLoad,
  post,
  ROWS,
  runSteps,
  stepsUnderLoad,
} from "../../kits/postgres/scenario_kit.ts";
import { changeConfig, refusalOf, rollBackConfig, runGroupUnderLoad } from "../../kits/postgres/settings_step_kit.ts";
import { FAILOVER } from "../../wording/patterns/failover.ts";
import { SETTINGS } from "../../wording/patterns/settings.ts";

/** How far one node has applied the configuration. */
interface NodeReport {
  readonly id: number;
  readonly version: number;
  /** The parameters that need a restart of this node. */
  readonly pending_restart: readonly string[];
  /** The parameters that a standby cannot apply before the primary has. */
  readonly pending_on_primary: readonly string[];
  readonly error: string | null;
}

interface Config {
  readonly version: number;
  readonly parameters: Readonly<Record<string, string>>;
  /** pgraft's settings for the whole cluster. */
  readonly cluster: Readonly<Record<string, string>> | null;
  readonly members: readonly NodeReport[];
}

function configOf({ agent }: PgNode): Promise<Config> {
  return agent.client.read<Config>("/v1/config");
}

/** Waits until a condition holds for the report of every node, and returns the configuration. */
function untilAllReport(node: PgNode, what: string, holds: (report: NodeReport) => boolean): Promise<Config> {
  return until(async () => {
    const config = await configOf(node);
    return config.members.every(holds) ? config : null;
  }, { what });
}

function untilAllHaveVersion(node: PgNode, version: number): Promise<Config> {
  return untilAllReport(node, `all nodes have version ${version}`, (report) => report.version === version);
}

async function show(node: PgNode, parameter: string): Promise<unknown> {
  return (await node.query(`show ${parameter}`)).rows[0]?.[0];
}

async function assertOnAllNodes(cluster: PgCluster, parameter: string, value: string): Promise<void> {
  for (const node of cluster.nodes) assertEquals(await show(node, parameter), value, `on node ${node.id}`);
}

async function anyStandby(cluster: PgCluster): Promise<PgNode> {
  return present((await cluster.standbys())[0], "a standby");
}

async function namesParametersThatNeedRestart({ cluster }: FaultUnderLoad): Promise<void> {
  const parameters = { max_files_per_process: "777", work_mem: "7MB" };

  const response = await post(cluster.node(1), "/v1/config", { parameters, dry_run: true });

  assertMatch(JSON.stringify(response), /"needs_restart":\["max_files_per_process"\]/);
}

async function runQuotaSteps(t: Deno.TestContext, { cluster }: FaultUnderLoad): Promise<void> {
  const put600Kilobytes = ({ agent }: PgNode, key: string): ReturnType<typeof post> =>
    agent.client.request("PUT", `/v1/kv/${key}`, { value: "x".repeat(600_000) });

  await runSteps(t, cluster, [
    ["every node refuses a key beyond it", async () => {
      await runCtl(cluster, "config set kv_quota=1MB");
      okValue(await put600Kilobytes(cluster.node(1), "first"));

      for (const node of cluster.nodes) {
        assertMatch(JSON.stringify(await put600Kilobytes(node, "second")), /store is full/);
      }
    }],

    ["the key fits once it is raised", async () => {
      await runCtl(cluster, "config set kv_quota=64MB");

      const response = await put600Kilobytes(cluster.node(2), "second");

      assertEquals(response.kind, "ok");
    }],
  ]);
}

/** Both nosync and cascade_from keep a standby from confirming commits, which needs a higher permission. */
async function limitsTagsOfOperators({ cluster }: FaultUnderLoad): Promise<void> {
  const token = (await runCtl(cluster, "token create daily --permission operate")).trim();
  const httpStatusForTags = async (tags: unknown): Promise<number> => {
    const response = await cluster.node(1).agent.client.fetchUnauthenticated("/v1/nodes/3/tags", {
      method: "PUT",
      headers: { authorization: `Bearer ${token}` },
      body: JSON.stringify(tags),
    });
    await response.text();
    return response.status;
  };

  assertEquals(await httpStatusForTags({ nosync: true }), 403);
  assertEquals(await httpStatusForTags({ cascade_from: 2 }), 403);
  assertEquals(await httpStatusForTags({ nosync: false }), 200);
}

async function runReloadSteps(t: Deno.TestContext, { cluster }: FaultUnderLoad): Promise<void> {
  await runSteps(t, cluster, [
    ["it is applied on all nodes when ctl returns", async () => {
      const output = await runCtl(cluster, "config set work_mem=7MB");

      // One more line shows the change, and none asks for a restart.
      assertMatch(output, /^Version \d+ is applied\n[^\n]*\n$/);
      await assertOnAllNodes(cluster, "work_mem", "7MB");
    }],

    ["no node objects to a restart afterwards", async () => {
      for (const { id, agent } of cluster.nodes) {
        await until(async () => assertEquals((await agent.client.request("GET", "/v1/restart")).kind, "ok"), {
          what: `node ${id} allows the next restart`,
        });
      }
    }],
  ]);
}

const REFUSED_PARAMETERS: readonly { name: string; parameters: Record<string, string>; reason: RegExp }[] = [
  { name: "a value that endangers data", parameters: { fsync: "off" }, reason: /lose data/ },
  { name: "a parameter that pgraft manages", parameters: { synchronous_commit: "off" }, reason: /synchronous_mode/ },
  { name: "an invalid value", parameters: { work_mem: "many" }, reason: /invalid value for parameter "work_mem"/ },
  { name: "an unknown name", parameters: { nosuch: "1" }, reason: /unrecognized configuration parameter "nosuch"/ },
  { name: "a misspelled name", parameters: { work_men: "1MB" }, reason: SETTINGS.parameterSuggestion },
  {
    name: "a misspelled library for sessions",
    parameters: { session_preload_libraries: "auto_explan" },
    reason: /"auto_explan".*did you mean auto_explain/,
  },
  {
    name: "a misspelled library for the server",
    parameters: { shared_preload_libraries: "pg_stat_statement" },
    reason: /did you mean pg_stat_statements/,
  },
  {
    name: "an invalid value for a library that is not loaded yet",
    parameters: { shared_preload_libraries: "auto_explain", "auto_explain.log_format": "jsno" },
    reason: /invalid value/,
  },
  {
    name: "a list of libraries that is quoted as one name",
    parameters: { shared_preload_libraries: '"auto_explain,pg_stat_statements"' },
    reason: /could not access file/,
  },
  {
    name: "a local library that is not in the plugins directory",
    parameters: { local_preload_libraries: "auto_explain" },
    reason: /plugins.auto_explain/,
  },
  {
    name: "a client encoding that has no conversion",
    parameters: { client_encoding: "MULE_INTERNAL" },
    reason: /invalid value for parameter "client_encoding"/,
  },
  { name: "a tablespace that does not exist", parameters: { default_tablespace: "nosuch" }, reason: /nosuch/ },
  { name: "more memory than the machine has", parameters: { shared_buffers: "4TB" }, reason: /would not start/ },
  {
    name: "fewer connections than are reserved",
    parameters: { max_connections: "4" },
    reason: /must be less than "?max_connections/,
  },
  {
    name: "a misspelled pgraft setting",
    parameters: { "router.max_lagg": "1MB" },
    reason: /did you mean router.max_lag/,
  },
  { name: "a name with a space", parameters: { "work mem": "1MB" }, reason: /not a valid parameter name/ },
  { name: "a cluster setting as a parameter", parameters: { synchronous_mode: "strict" }, reason: /a pgraft setting/ },
];

const REFUSED_CLUSTER_SETTINGS: readonly { name: string; settings: Record<string, string>; reason: RegExp }[] = [
  { name: "an unknown synchronous mode", settings: { synchronous_mode: "sync" }, reason: /quorum, strict, off/ },
  { name: "a lag that is no size", settings: { maximum_lag_on_failover: "much" }, reason: /a size from/ },
  { name: "an unknown cluster setting", settings: { agent_grace: "1s" }, reason: /Unknown cluster setting/ },
];

async function runRefusalSteps(t: Deno.TestContext, { before: { primary } }: FaultUnderLoad): Promise<void> {
  const { version: versionBefore } = await configOf(primary);

  for (const { name, parameters, reason } of REFUSED_PARAMETERS) {
    await t.step(name, async () => assertMatch(await refusalOf(primary, { parameters }), reason));
  }

  for (const { name, settings, reason } of REFUSED_CLUSTER_SETTINGS) {
    await t.step(name, async () => assertMatch(await refusalOf(primary, { cluster: settings }), reason));
  }

  await t.step("a change that is based on an outdated version", async () => {
    const reason = await refusalOf(primary, { parameters: { work_mem: "9MB" }, expected_version: 1 });

    assertMatch(reason, /review the changes and try again/);
  });

  await t.step("none of these has created a version", async () => {
    assertEquals((await configOf(primary)).version, versionBefore);
  });
}

const DEFAULT_CLUSTER_SETTINGS = {
  synchronous_mode: "quorum",
  maximum_lag_on_failover: "1MB",
  failover_timeout: "10s",
  kv_quota: "64MB",
  survive: "node",
};

interface HistoryEntry {
  readonly author: string;
  readonly comment: string;
  readonly changes: unknown;
}

/** A node reads the history from its own copy of the Raft state, which may lag a little. */
async function untilNewestVersionIs({ agent }: PgNode, expected: HistoryEntry): Promise<void> {
  await until(async () => {
    const { versions } = await agent.client.read<{ versions: HistoryEntry[] }>("/v1/config/history");
    const { author, comment, changes } = present(versions[0], "a version");
    assertEquals({ author, comment, changes }, expected);
  }, { what: "the history shows the change" });
}

/** The test's API token is named "token_file". */
async function runClusterSettingSteps(t: Deno.TestContext, scenario: FaultUnderLoad): Promise<void> {
  const { cluster, ledger, before: { primary } } = scenario;
  const original = await configOf(primary);

  await t.step("they start with their defaults", () => {
    assertEquals(original.cluster, DEFAULT_CLUSTER_SETTINGS);
  });

  await runSteps(t, cluster, [
    ["a change of the synchronous mode is a version with its author and comment", async () => {
      const request = { mode: "strict", author: "ann", comment: "an audit" };

      await primary.agent.client.request("PUT", "/v1/synchronous-mode", request);

      await untilNewestVersionIs(primary, {
        author: "ann (token token_file)",
        comment: "an audit",
        changes: [{ name: "synchronous_mode", from: "quorum", to: "strict" }],
      });
    }],

    ["a setting and a parameter change together in one version", async () => {
      await changeConfig(primary, { parameters: { work_mem: "5MB" }, cluster: { maximum_lag_on_failover: 4096 } });

      await untilNewestVersionIs(primary, {
        author: "token token_file",
        comment: "",
        changes: [
          { name: "maximum_lag_on_failover", from: "1MB", to: "4kB" },
          // An earlier step has set 7MB.
          { name: "work_mem", from: "7MB", to: "5MB" },
        ],
      });
    }],

    ["both changes are applied", async () => {
      await ledger.untilAcknowledged(ROWS);

      const config = await configOf(primary);

      const changed = { synchronous_mode: "strict", maximum_lag_on_failover: "4kB" };
      assertEquals(config.cluster, { ...DEFAULT_CLUSTER_SETTINGS, ...changed });
      assertEquals((await cluster.explain()).mode, "strict");
    }],

    ["a rollback undoes both changes", async () => {
      await rollBackConfig(primary, original.version);

      assertEquals((await configOf(primary)).cluster, DEFAULT_CLUSTER_SETTINGS);
      assertEquals((await cluster.explain()).mode, "quorum");
    }],
  ]);
}

/** The router is pgraft's proxy on each node. One session uses up the limit that the first step sets for it. */
async function runPgraftSettingSteps(t: Deno.TestContext, { cluster }: FaultUnderLoad): Promise<void> {
  const router = writersOf(cluster.node(2));
  using _session = await connectPostgres({ address: router, timeoutMs: 15_000 });
  await runCtl(cluster, "config set api.metrics_aliases=patroni router.max_connections=1 app.tenant=7");

  await runSteps(t, cluster, [
    ["a setting of the API is applied on every node", async () => {
      for (const { agent } of cluster.nodes) {
        const metrics = await (await agent.client.fetchUnauthenticated("/metrics")).text();

        assertMatch(metrics, /^patroni_/m);
      }
    }],

    ["another name with a dot is a custom parameter of PostgreSQL", () => assertOnAllNodes(cluster, "app.tenant", "7")],

    ["a setting of the router is applied", async () => {
      await assertRejects(() => routedTo(router), Error, "too many connections (limit 1)");
    }],

    ["the export has the setting in its section", async () => {
      assertMatch(await runCtl(cluster, "config export"), /^\[router\]\nmax_connections = 1$/m);
    }],

    ["unsetting the limit admits clients again", async () => {
      await runCtl(cluster, "config set --unset api.metrics_aliases --unset router.max_connections --unset app.tenant");

      await routedTo(router);
    }],
  ]);
}

async function runAlterSystemSteps(
  t: Deno.TestContext,
  { cluster, before: { primary } }: FaultUnderLoad,
): Promise<void> {
  const standby = await anyStandby(cluster);
  await primary.query("alter system set temp_buffers = '9MB'");
  await standby.query("alter system set temp_buffers = '10MB'");
  await standby.query("alter system set geqo_effort = 7");

  await runSteps(t, cluster, [
    ["the doctor reports them, and suggests config adopt", async () => {
      const { out } = await tryCtl(cluster, "health doctor");

      assertMatch(out, /ALTER\s+SYSTEM\s+was\s+used[^]*config adopt/);
    }],

    ["config adopt applies the primary's value on all nodes, and keeps that of config set", async () => {
      await runCtl(cluster, "config set geqo_effort=6");

      await runCtl(cluster, "config adopt --yes");

      await assertOnAllNodes(cluster, "temp_buffers", "9MB");
      await assertOnAllNodes(cluster, "geqo_effort", "6");
    }],

    ["nothing is left to adopt afterwards", async () => {
      assertMatch(await runCtl(cluster, "config adopt"), SETTINGS.nothingToAdopt);
    }],
  ]);
}

/** PostgreSQL pauses replay on a standby whose max_connections is lower than the primary's. This leaves 130 set. */
async function restartsStandbysForHigherLimit({ cluster, ledger, before: { primary } }: FaultUnderLoad): Promise<void> {
  const nextPrimary = await anyStandby(cluster);
  const version = await changeConfig(primary, { parameters: { max_connections: "130" } });
  await untilAllReport(
    primary,
    "all nodes need a restart",
    (report) => report.version === version && report.pending_restart.includes("max_connections"),
  );
  await completeMemberTask(cluster, nextPrimary, "restart");
  const { epoch } = await cluster.settled();

  await post(primary, "/v1/switchover", { target: nextPrimary.id });
  await cluster.untilWritable(epoch);
  await ledger.untilAcknowledged(ROWS);
  await cluster.settled();

  for (const node of cluster.nodes) {
    await until(async () => assertEquals(await show(node, "max_connections"), "130"), {
      what: `node ${node.id} has the new max_connections`,
    });
  }
}

/** These steps return from 130 to the default of 100. A standby must never have less than the primary. */
async function runLowerLimitSteps(
  t: Deno.TestContext,
  { cluster, before: { primary } }: FaultUnderLoad,
): Promise<void> {
  await runSteps(t, cluster, [
    ["the primary needs a restart, while the standbys wait for it", async () => {
      await changeConfig(primary, { parameters: { max_connections: null } });

      await untilAllReport(primary, "the change is pending", (report) => {
        const pending = report.id === primary.id ? report.pending_restart : report.pending_on_primary;
        return pending.join() === "max_connections";
      });
    }],

    ["restarting the primary gives a new primary the lower value", async () => {
      await completeMemberTask(cluster, primary, "restart");

      const { primary: newPrimary } = await cluster.settled();
      assertNotEquals(newPrimary.id, primary.id);
      assertEquals(await show(newPrimary, "max_connections"), "100");
    }],

    ["the standbys then apply it with a restart", async () => {
      const { primary: newPrimary } = await cluster.settled();
      await untilAllReport(newPrimary, "no node waits", (report) => report.pending_on_primary.length === 0);

      for (const { id, pending_restart } of (await configOf(newPrimary)).members) {
        if (pending_restart.length > 0) await completeMemberTask(cluster, cluster.node(id), "restart");
      }

      await assertOnAllNodes(cluster, "max_connections", "100");
      await untilAllReport(newPrimary, "no node needs a restart", (report) => report.pending_restart.length === 0);
    }],
  ]);
}

/** Returns valid parameters with which PostgreSQL cannot start on this machine. */
async function unavailableHugePages(): Promise<Record<string, string>> {
  const hasHugePages = Number(await Deno.readTextFile("/proc/sys/vm/nr_hugepages")) > 0;
  // No machine has pages of 3 MB. Some builds reject any size but the default, so it is set only if necessary.
  return { huge_pages: "on", huge_page_size: hasHugePages ? "3MB" : "0" };
}

async function runFailedStartSteps(
  t: Deno.TestContext,
  { cluster, before: { primary } }: FaultUnderLoad,
): Promise<void> {
  const standby = await anyStandby(cluster);
  const { version: goodVersion } = await configOf(primary);

  await runSteps(t, cluster, [
    ["a restarted node falls back to its previous configuration, and reports why", async () => {
      const badVersion = await changeConfig(primary, { parameters: await unavailableHugePages() });
      await untilAllHaveVersion(primary, badVersion);

      // This returns only when the standby streams again.
      await completeMemberTask(cluster, standby, "restart");

      const { members } = await configOf(primary);
      assertMatch(members.find(({ id }) => id === standby.id)?.error ?? "", /failed to start with configuration/);
    }],

    ["ctl shows the error for a later change too", async () => {
      const { out } = await tryCtl(cluster, "config set work_mem=6MB");

      assertMatch(out, /rejected the change: PostgreSQL failed to start/);
    }],

    ["a rollback clears the error", async () => {
      const version = await rollBackConfig(primary, goodVersion);

      const config = await untilAllHaveVersion(primary, version);
      assertEquals(config.members.map(({ error }) => error), [null, null, null]);
      assertEquals(config.parameters["huge_pages"], undefined);
    }],
  ]);
}

async function runPrimaryRestartSteps(t: Deno.TestContext, { cluster, before }: FaultUnderLoad): Promise<void> {
  await t.step("it switches over first", async () => {
    await completeMemberTask(cluster, before.primary, "restart");

    const after = await cluster.settled();
    const [newestChange] = await cluster.history();
    assertGreater(after.epoch, before.epoch);
    assertNotEquals(after.primary.id, before.primary.id);
    assertEquals(newestChange?.kind, "switchover");
  });

  await t.step("no node logs the deliberately stopped server as a failure", () => {
    assertNotMatch(cluster.output(), /PostgreSQL is not running in/);
  });
}

async function refusesReinitOfPrimary({ before: { primary } }: FaultUnderLoad): Promise<void> {
  const response = await post(primary, `/v1/nodes/${primary.id}/reinit`, {});

  assert(response.kind !== "ok");
  assertMatch(response.detail, FAILOVER.isPrimary);
}

async function clonesStandbyAgain({ cluster }: FaultUnderLoad): Promise<void> {
  await completeMemberTask(cluster, await anyStandby(cluster), "reinit");
}

async function runCascadeSteps(t: Deno.TestContext, { cluster, before: { primary } }: FaultUnderLoad): Promise<void> {
  const [standby, source] = await cluster.standbys();
  assert(standby && source);
  const setCascadeFrom = async (id: number | null): Promise<void> => {
    okValue(await primary.agent.client.request("PUT", `/v1/nodes/${standby.id}/tags`, { cascade_from: id }));
  };
  const untilStreamsFrom = (node: PgNode): Promise<void> =>
    until(async () => {
      const { rows } = await standby.query("select sender_port from pg_stat_wal_receiver where status = 'streaming'");
      assertEquals(rows, [[`${node.port}`]]);
    }, { what: `node ${standby.id} streams from node ${node.id}` });

  await runSteps(t, cluster, [
    ["it streams from the source that the tag names", async () => {
      await setCascadeFrom(source.id);

      await untilStreamsFrom(source);
    }],

    ["it streams from the primary while its source is down", async () => {
      await source.kill();

      await untilStreamsFrom(primary);
    }],

    ["it returns to its source when that is back", async () => {
      source.restart();

      await untilStreamsFrom(source);
    }],

    ["it streams from the primary once the tag is removed", async () => {
      // A change of tags is refused until the primary's node knows of a standby that can confirm commits.
      await until(async () => {
        const { sync } = await primary.agent.client.read<ClusterJson>("/v1/cluster");
        return sync?.standbys.includes(source.id) || null;
      }, { what: `node ${source.id} is a synchronous standby again` });

      await setCascadeFrom(null);

      await untilStreamsFrom(primary);
    }],
  ]);
}

/** Runs the steps. Several of them change the primary. */
export async function runParameterSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  const step = (name: string, run: (scenario: FaultUnderLoad) => Promise<void>): Promise<void> =>
    runSteps(t, cluster, stepsUnderLoad([[name, run]]));
  const group = (name: string, run: (t: Deno.TestContext, scenario: FaultUnderLoad) => Promise<void>): Promise<void> =>
    runGroupUnderLoad(t, cluster, name, run);

  await step("a dry run names the parameters that need a restart", namesParametersThatNeedRestart);
  await group("the quota of the key-value store:", runQuotaSteps);
  await step("a token with the operate permission cannot exclude a synchronous standby", limitsTagsOfOperators);
  await group("a reloadable parameter:", runReloadSteps);
  await group("a change is refused with the reason:", runRefusalSteps);
  await group("cluster settings:", runClusterSettingSteps);
  await group("pgraft's other settings, without a restart:", runPgraftSettingSteps);
  await group("values of ALTER SYSTEM:", runAlterSystemSteps);
  await step("standbys restart when a new primary has a higher max_connections (T30)", restartsStandbysForHigherLimit);
  await group("a lower max_connections (T30):", runLowerLimitSteps);
  await group("a value with which PostgreSQL cannot start:", runFailedStartSteps);
  await group("a restart of the primary:", runPrimaryRestartSteps);
  await step("reinit is refused for the primary", refusesReinitOfPrimary);
  await step("reinit clones a standby again", clonesStandbyAgain);
  await runSteps(t, cluster, stepsUnderLoad([CLONE_FROM_STANDBY]));
  await group("a standby with the cascade_from tag:", runCascadeSteps);
}
