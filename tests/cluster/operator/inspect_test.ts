/**
 * Tests the troubleshooting commands of `pgraft ctl`: health, doctor, logs, sessions, slots and the support report.
 *
 * A finding is something that pgraft has diagnosed, often with a command that fixes it. Findings of the severity
 * `problem` are the serious ones. ctl connects to the standby `local`, and `remote` is the other standby.
 * `untilOutput()` repeats a command until regular expressions match its output, followed by `exit CODE`.
 * `untilSuccess()` repeats one until it exits with 0, and `untilProblems()` waits until just the given problems exist.
 *
 * The groups of steps at the end of this file share one cluster and run in order, as do the steps within a group.
 *
 * @module
 */
import { assert, assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import * as v from "valibot";
import { present } from "../../../base/mod.ts";
import type { DoctorJson } from "../../../server/health/schemas.ts";
import type { FindingJson } from "../../../server/status/finding_schemas.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { untilResponse } from "../../kits/postgres/foreign_api_kit.ts";
import { type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { needing } from "../../kits/programs.ts";
import { step } from "../../kits/steps.ts";
import {
  assertFits80Columns,
  ctlJson,
  type Fixture,
  POLLING,
  settledFixture,
  tryCtl,
  untilOutput,
  untilProblems,
  untilSuccess,
} from "./inspect_fixture.ts";
import {
  assertListsLatin1Session,
  assertRefusesToCancelCommittingLoop,
  runLockSteps,
  runLogSteps,
  runReadTokenSteps,
  runWaitingCommitSteps,
} from "./inspect_sessions.ts";

/** A pg_hba rule that the doctor warns about. */
const TRUST_RULE = "host all nobody 127.0.0.1/32 trust";
/** The problem that automatic failover is paused. */
const PAUSED = { code: "paused" };

/** Runs suggested commands in a shell without a password, as the superuser has none after `pgraft init`. */
async function runSuggested({ agent }: PgNode, script: string): Promise<void> {
  await runShellOnNode(agent, `unset PGPASSWORD\n${script}`);
}

async function runDoctorSteps(t: Deno.TestContext, fixture: Fixture): Promise<void> {
  const { primary, local } = fixture;
  await primary.query("select pg_create_physical_replication_slot('forgotten', true)");
  // This name breaks a suggested command that fails to quote it for SQL or for the shell.
  await primary.query(`create role "o'$(x)"; alter role "o'$(x)" set synchronous_commit = off`);

  await step(t, "replication slots tells active from inactive slots, within 80 columns", async () => {
    const inactiveRow = `node${primary.id} +forgotten +physical +inactive`;
    const activeRow = `node${primary.id} +pgraft_${local.id} +physical +active`;

    assertFits80Columns(await untilOutput(fixture, "replication slots", inactiveRow, activeRow, /exit 0$/));
  });

  await step(t, "replication slots of the primary has the forgotten slot and one for each standby", async () => {
    const { slots } = JSON.parse(await untilSuccess(fixture, `replication slots ${primary.id} --json`));

    assertEquals(slots.length, 3);
  });

  await step(t, "doctor --strict fails for warnings, within 80 columns", async () => {
    // The cluster's `TRUST_RULE` causes the warning about hba, and the forgotten slot that about slots.
    const rows = [/nodes +ok\nreachability +ok/, /clocks +ok/, /hba +warning/, /slots +warning/];

    assertFits80Columns(await untilOutput(fixture, "health doctor --strict", ...rows, /exit 1$/));
  });

  await step(t, "doctor suggests SQL commands that fix the slot and the role", async () => {
    const output = await untilOutput(fixture, "health doctor --json", /forgotten/, /alter role/);
    const { checks }: DoctorJson = JSON.parse(output);
    const commands = checks.flatMap(({ findings }) => findings).map(({ command }) => command);

    await runSuggested(primary, commands.filter((command) => command.startsWith("pgraft ctl sql query")).join("\n"));

    // The role's setting is reported in the row `database`.
    await untilOutput(fixture, "health doctor", /slots +ok/, /database +ok/);
  });
}

/** Waits until health, both status commands and ramd's API report a read-only primary, and returns the finding. */
async function untilReadOnlyReported(fixture: Fixture): Promise<FindingJson> {
  const [finding] = await untilProblems(fixture, [{ code: "read_only", node: fixture.primary }]);
  await untilOutput(fixture, "status", /^The primary node\d is read-only and rejects writes/);
  await untilOutput(fixture, "failover status", /rejects writes/);
  await untilResponse(fixture.local, "/api/v1/cluster/status", v.object({ status: v.literal("degraded") }), () => {});
  return present(finding, "a finding");
}

async function runReadOnlySteps(t: Deno.TestContext, fixture: Fixture): Promise<void> {
  const { primary } = fixture;

  await step(t, "is reported with a working fix if it was set through pgraft", async () => {
    await untilSuccess(fixture, "config set default_transaction_read_only=on");
    const finding = await untilReadOnlyReported(fixture);

    await runSuggested(primary, finding.command);

    await untilProblems(fixture, []);
  });

  await step(t, "is reported with a working fix if it was set by ALTER SYSTEM", async () => {
    await primary.query("alter system set default_transaction_read_only = yes");
    await primary.query("select pg_reload_conf()");
    const finding = await untilReadOnlyReported(fixture);

    await runSuggested(primary, finding.command);

    await untilProblems(fixture, []);
  });
}

/** Waits until the findings say that warnings are hidden from just these sessions, and returns them. */
function untilWarningsHiddenFrom(fixture: Fixture, expected: string[]): Promise<FindingJson[]> {
  return until(async () => {
    const { findings } = await ctlJson<ClusterJson>(fixture, "health");
    const hidden = findings.filter(({ code }) => code === "hidden_warnings");
    assertEquals(hidden.map(({ title }) => title.split(" from ")[1]), expected);
    return hidden;
  }, { what: `health names [${expected}]`, ...POLLING });
}

/** A warning is all that tells a client that its canceled commit may not be replicated. */
async function runHiddenWarningSteps(t: Deno.TestContext, fixture: Fixture): Promise<void> {
  const { primary } = fixture;

  const findings = await step(t, "is reported for the cluster, a role and a database", async () => {
    // The role terse still gets warnings, so it must not be reported.
    await primary.query(`create role "Quiet"; create role terse; alter role terse set client_min_messages = warning;
      alter role "Quiet" set client_min_messages = 'ERROR'; alter database template1 set client_min_messages = error`);
    await untilSuccess(fixture, "config set client_min_messages=error");

    return await untilWarningsHiddenFrom(fixture, ["all sessions", '"Quiet"', 'all in database "template1"']);
  });

  await step(t, "is fixed by the suggested commands", async () => {
    for (const { command } of findings) await runSuggested(primary, command);

    await untilWarningsHiddenFrom(fixture, []);
  });
}

async function assertReportsFrozenReceiver(fixture: Fixture): Promise<void> {
  const { remote } = fixture;
  const pid = Number((await remote.query("select pid from pg_stat_wal_receiver")).rows[0]?.[0]);

  Deno.kill(pid, "SIGSTOP");
  try {
    await untilProblems(fixture, [{ code: "server", node: remote }]);
    await untilOutput(fixture, "status", `node${remote.id} +\\S+ +standby +running`, /is not confirming WAL/);
  } finally {
    Deno.kill(pid, "SIGCONT");
  }

  await untilProblems(fixture, []);
}

/** A key is part of a URL's path, where these two would be resolved away. */
async function assertAcceptsDotKeys(fixture: Fixture): Promise<void> {
  for (const key of [".", ".."]) {
    await untilSuccess(fixture, `kv put ${key} dots`);
    await untilOutput(fixture, `kv get ${key}`, /^dots/);

    await untilSuccess(fixture, `kv delete ${key}`);
    await untilOutput(fixture, `kv get ${key}`, /does not exist/);
  }
}

async function assertReportsPause(fixture: Fixture): Promise<void> {
  await untilSuccess(fixture, "failover pause");

  await untilOutput(fixture, "health doctor", /\$ pgraft ctl failover resume/);
}

/** Returns the codes of the findings about the primary, from the first answer in which `local` knows that it runs. */
function firstFindingsAboutPrimary({ primary, local }: Fixture): Promise<string[]> {
  return until(async () => {
    const { members, findings }: ClusterJson = await (await local.agent.client.fetch("/v1/cluster")).json();
    const member = members.find(({ role }) => role === "primary");
    assertEquals(member?.state, "running");
    assertEquals(member?.status_message, null);
    return findings.filter(({ member_id }) => member_id === primary.id).map(({ code }) => code);
  }, { what: "the node knows the primary", ...POLLING });
}

async function assertMeasuresBeforeAnswering(fixture: Fixture): Promise<void> {
  const { primary, local } = fixture;
  await primary.query("select pg_create_physical_replication_slot('unread', true)");

  await local.killAgent();
  local.restart();

  // On a busy machine the measurement may come too late, which the answer must then say.
  const codes = await firstFindingsAboutPrimary(fixture);
  assert(codes.includes("slot") || codes.includes("state_unknown"), codes.join());

  await primary.query("select pg_drop_replication_slot('unread')");
}

async function runDeadPrimarySteps(t: Deno.TestContext, fixture: Fixture): Promise<void> {
  const { primary } = fixture;
  await primary.kill();
  using cleanup = new DisposableStack();
  cleanup.defer(() => primary.restart());

  await step(
    t,
    "is one problem, with the stop of writes and both standbys' lost streams as consequences",
    () =>
      until(async () => {
        const [unreachable] = await untilProblems(fixture, [{ code: "node_unreachable", node: primary }, PAUSED]);

        // Failover is paused, so writes stay stopped. Each standby has a finding with the code `server`.
        assertEquals(unreachable?.consequences.map(({ code }) => code), ["not_writable", "server", "server"]);
      }, { what: "the dead primary has its consequences" }),
  );

  await step(t, "is shown with its consequences in the status", async () => {
    await untilOutput(fixture, "status", /is unreachable.*Consequences: clients cannot write/);
  });

  await step(t, "is the cause of the stop of writes in the metrics", async () => {
    const finding = /code="not_writable".*cause="node_unreachable"/;

    await untilOutput(fixture, "metrics", /\npgraft_cluster_writable 0/, finding);
  });
}

/** Puts the secret "hunter2" into the configuration, and into PostgreSQL's log by a statement and by an error. */
async function plantSecret(fixture: Fixture): Promise<void> {
  const { primary } = fixture;
  await untilSuccess(fixture, "config set archive_command=push-hunter2 app.key=hunter2hunter2");
  await assertRejects(() => primary.query("alter role nobody password\n'hunter2'"));
  await assertRejects(() => primary.query("select 'hunter2'::int"));
  await untilOutput(fixture, `logs ${primary.id} -p -n 200`, /push-hunter2/);
}

async function runSupportReportSteps(t: Deno.TestContext, fixture: Fixture): Promise<void> {
  const { cluster, primary, local } = fixture;
  const file = join(cluster.root, "report.json");
  await plantSecret(fixture);

  await step(t, "the runbook's commands that lead up to it succeed", async () => {
    const script = docBlock("docs/runbooks/troubleshooting.md#look") +
      docBlock("docs/runbooks/troubleshooting.md#read");

    await until(() => runShellOnNode(local.agent, script), { what: "the examples succeed" });
  });

  await step(t, "is written for its owner's eyes only", async () => {
    await runShellOnNode(local.agent, docBlock("docs/runbooks/troubleshooting.md#report", { "report.json": file }));

    assertEquals(present((await Deno.stat(file)).mode, "a mode") & 0o777, 0o600);
  });

  await step(t, "does not overwrite a file", async () => {
    await untilOutput(fixture, `health report ${file}`, /does not exist yet/, /exit 1$/);
  });

  const report = await step(t, "has no missing part while all nodes run", () =>
    until(async () => {
      await Deno.remove(file);

      assertEquals(await ctlJson(fixture, `health report ${file}`), { file, missing: [] });
      return await Deno.readTextFile(file);
    }, { what: "the report is complete" }));

  await step(t, "contains no secret", async () => {
    const { secret: clusterSecret } = await ctlJson<{ secret: string }>(fixture, "token secret show");

    // The last is how every SCRAM password verifier begins.
    for (const secret of ["hunter2", clusterSecret, local.agent.token, "SCRAM-SHA-256$"]) {
      assert(!report.includes(secret), secret);
    }
  });

  await step(t, "keeps the rest of an error message that quoted a secret", () => {
    assertStringIncludes(report, "invalid input syntax for type integer");
  });

  await step(t, "has the primary's probes of the Raft and PostgreSQL ports of both other nodes", () => {
    // Two ports on each of two nodes.
    assertEquals(JSON.parse(report).parts.members[primary.id].links.length, 4);
  });
}

/** Leaves only the local standby running. */
async function runNodeLossSteps(t: Deno.TestContext, fixture: Fixture): Promise<void> {
  const { cluster, primary, local, remote } = fixture;
  const remoteIsUnreachable = `node${remote.id} is unreachable`;

  await step(t, "a command that needs a dead standby fails and names it", async () => {
    await remote.kill();

    // The process ID 1 is arbitrary.
    const aboutRemote = [`logs ${remote.id}`, `database session cancel ${remote.id} 1 --yes`];
    const aboutAllNodes = ["database session list", "replication slots", "health doctor"];
    for (const line of [...aboutRemote, ...aboutAllNodes]) {
      await untilOutput(fixture, line, remoteIsUnreachable, /exit 1$/);
    }
  });

  await step(t, "once the primary is dead too, the lost quorum is reported", async () => {
    await primary.kill();

    await untilOutput(fixture, "health doctor", /no quorum/, /clocks +incomplete/);
    await untilProblems(fixture, [{ code: "no_quorum" }, PAUSED]);
  });

  await step(t, "the session list still names the dead standby without a quorum", async () => {
    await untilOutput(fixture, "database session list", remoteIsUnreachable, /exit 1$/);
  });

  await step(t, "the support report has the logs of the last node", async () => {
    const file = join(cluster.root, "alone.json");

    const { err } = await tryCtl(fixture, `health report ${file}`);

    const { parts } = JSON.parse(await Deno.readTextFile(file));
    assertStringIncludes(err, remoteIsUnreachable);
    assertEquals(Object.keys(parts.agent_logs), [String(local.id)]);
  });
}

Deno.test("ctl on a standby", (t) =>
  withPgCluster({ flags: LONG_TIMEOUT_FLAGS, hba: [TRUST_RULE] }, async (cluster) => {
    // Each of these starts on a settled cluster, so it can run even after an earlier one has failed.
    const group = (name: string, run: (t: Deno.TestContext, fixture: Fixture) => Promise<void>): Promise<boolean> =>
      t.step({ ...needing(name, "sh"), fn: async (t) => await run(t, await settledFixture(cluster)) });
    const single = (name: string, run: (fixture: Fixture) => Promise<void>): Promise<boolean> =>
      group(name, (_t, fixture) => run(fixture));

    await group("with a forgotten slot and a role without synchronous commit", runDoctorSteps);
    await group("default_transaction_read_only", runReadOnlySteps);
    await group("a client_min_messages that hides warnings", runHiddenWarningSteps);
    await single("names a standby while its WAL receiver is frozen", assertReportsFrozenReceiver);
    await single("accepts . and .. as keys", assertAcceptsDotKeys);

    // Failover stays paused from here on. On a busy machine it would end the sessions that later steps inspect.
    await single("reports that failover is paused", assertReportsPause);
    await group("logs", runLogSteps);
    await group("database session", runLockSteps);
    await single("lists sessions of a LATIN1 database", assertListsLatin1Session);
    await group("a commit that waits for standbys", runWaitingCommitSteps);
    await single("refuses to cancel a procedure that commits in a loop", assertRefusesToCancelCommittingLoop);
    await group("a token with the read permission", runReadTokenSteps);
    await single("reports an inactive slot right after the local node has started", assertMeasuresBeforeAnswering);
    await group("a dead primary", runDeadPrimarySteps);
    await group("the support report", runSupportReportSteps);
    await group("as nodes die", runNodeLossSteps);
  }));
