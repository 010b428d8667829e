// Tests the troubleshooting commands of `pgraft ctl`: health, doctor, logs, sessions, slots and the support report.

import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import * as v from "valibot";
import { present } from "../../../base/mod.ts";
import type { DoctorJson, SessionJson } from "../../../server/health/schemas.ts";
import type { FindingJson } from "../../../server/status/finding_schemas.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { type CliResult, type FakeIoOptions, runMain } from "../../kits/cli/cli_kit.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { untilResponse } from "../../kits/postgres/foreign_api_kit.ts";
import {
  authorityFileOf,
  type PgCluster,
  type PgNode,
  type WireConnection,
  withPgCluster,
} from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { needing } from "../../kits/programs.ts";

const queryHiddenMessage = (pid: number): RegExp => new RegExp(`${pid} .*permission denied`);
const nodeUnreachableMessage = (nodeId: number): string => `node${nodeId} is unreachable`;
const apiReadyAtMessage = (address: string): string => `code=api_listening.*${address}`;

/** ctl connects to the standby `local`, so every request about another node crosses a peer connection. */
interface Fixture {
  readonly cluster: PgCluster;
  readonly primary: PgNode;
  readonly local: PgNode;
  readonly remote: PgNode;
}

const STATEMENT_TIMEOUT_MS = 300_000;
const EXIT_INTERRUPTED = 130;
const POLLING = { longestPauseMs: 300 };

function socketOf({ local }: Fixture): string {
  return join(local.agent.directory, "api.sock");
}

function tryCtl(fixture: Fixture, line: string, io: FakeIoOptions = {}): Promise<CliResult> {
  return runMain(["ctl", "--api", socketOf(fixture), "-t", "60s", ...line.split(" ")], io);
}

/** Repeats a command until its output, followed by `exit CODE`, matches. */
function untilOutput(fixture: Fixture, line: string, ...patterns: (string | RegExp)[]): Promise<string> {
  return until(async () => {
    const { code, out, err } = await tryCtl(fixture, line);
    for (const pattern of patterns) {
      assertMatch(`${out}${err}exit ${code}`, new RegExp(pattern));
    }
    return out;
  }, { what: `${line} shows ${patterns}`, ...POLLING });
}

/** Suggested commands, which begin with `$`, may be longer. */
function assertFits80Columns(text: string): void {
  assertEquals(text.match(/^(?! +\$ ).{81}/m), null);
}

/** Starts a statement without waiting for it. `outcome` resolves to "done" or "failed: ERROR". */
async function startStatement(client: WireConnection, sql: string): Promise<{ pid: number; outcome: Promise<string> }> {
  const { rows } = await client.query("select pg_backend_pid()");
  const outcome = client.query(sql, STATEMENT_TIMEOUT_MS).then(
    ({ warnings }) => `done${warnings}`,
    (error) => `failed: ${error.message}`,
  );
  return { pid: Number(rows[0]?.[0]), outcome };
}

async function readsLogs(fixture: Fixture): Promise<void> {
  const { primary } = fixture;
  const log = (text: string): Promise<unknown> => primary.query(`do $$ begin raise log '%', ${text}; end $$`);
  await untilOutput(fixture, "logs -n 1000", apiReadyAtMessage(fixture.local.agent.api));
  await untilOutput(fixture, `logs node${primary.id} -n 1000`, apiReadyAtMessage(primary.agent.api));
  assertEquals(JSON.parse(await untilOutput(fixture, "logs 2 -n 3 --json", /exit 0$/)).lines.length, 3);
  await untilOutput(fixture, "logs 9", /Node 9 is not a member/, /exit 1$/);

  // The escape character must be printed escaped.
  await log("'first' || chr(27)");
  let out = "";
  let interrupt = (): void => {};
  const following = tryCtl(fixture, `logs ${primary.id} --postgresql --follow`, {
    onOut: (text) => out = text,
    onListen: (run) => interrupt = run,
  });
  try {
    await until(() => assertMatch(out, /LOG: {2}first\\u001b/), { what: "the past line" });
    await log("'second'");
    await until(() => assertMatch(out, /LOG: {2}second/), { what: "the new line" });
  } finally {
    interrupt();
  }

  assertEquals((await following).code, EXIT_INTERRUPTED);
  assertEquals(out.match(/LOG: {2}(first|second)/g)?.length, 2);
}

async function resolvesLock(fixture: Fixture): Promise<void> {
  const { primary } = fixture;
  using holder = await primary.connect();
  using waiter = await primary.connect();
  const held = await startStatement(holder, "begin; select pg_advisory_xact_lock(1)");
  await held.outcome;
  const { pid, outcome } = await startStatement(waiter, `select pg_advisory_lock(1) -- ${"long ".repeat(30)}`);

  assertFits80Columns(
    await untilOutput(
      fixture,
      "database session list",
      `${held.pid} .* idle, blocking +begin`,
      `${pid} .* wait ${held.pid} +select`,
    ),
  );
  const waiting = await untilOutput(fixture, "database session list --view waiting --json", /exit 0$/);
  const sessions: SessionJson[] = JSON.parse(waiting).sessions;
  assertEquals(sessions.find((session) => session.pid === pid)?.blocked_by, [held.pid]);

  // A request whose start time does not match the statement is refused, and ctl needs a confirmation.
  for (const kind of ["cancel", "terminate"]) {
    const stale = await primary.agent.client.fetch(`/v1/nodes/${primary.id}/${kind}`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ pid, start: "1.5" }),
    });
    assertMatch(await stale.text(), /has ended or started another statement/);
    await untilOutput(fixture, `database session ${kind} ${primary.id} ${pid}`, /use --yes/, /exit 2$/);
    await untilOutput(
      fixture,
      `database session ${kind} ${primary.id} ${pid} --dry-run`,
      /select pg_advisory_lock/,
      /exit 0$/,
    );
  }
  await untilOutput(
    fixture,
    `database session cancel ${primary.id} ${held.pid} --yes`,
    /is not running a statement/,
    /exit 1$/,
  );
  assertEquals(
    JSON.parse((await tryCtl(fixture, `database session cancel ${primary.id} ${pid} --yes --json`)).out).pid,
    pid,
  );
  assertMatch(await outcome, /^failed: .*canceling statement/);
  assertEquals(
    JSON.parse((await tryCtl(fixture, `database session terminate ${primary.id} ${held.pid} --force --json`)).out).pid,
    held.pid,
  );
  await waiter.query("select pg_advisory_lock(1)");

  // pgraft's own sessions cannot be terminated.
  const agentSessions = await primary.query("select pid from pg_stat_activity where application_name like 'pgraft%'");
  for (const [pid] of agentSessions.rows) {
    await untilOutput(fixture, `database session terminate ${primary.id} ${pid} --yes`, /No session with PID/);
  }
}

async function listsOtherEncodings(fixture: Fixture): Promise<void> {
  await fixture.primary.query("create database old encoding 'LATIN1' locale 'C' template template0");
  using client = await fixture.primary.connect("old");
  await client.query("set client_encoding = 'UTF8'");
  const { pid, outcome } = await startStatement(client, "select 'café' -- é");
  await outcome;
  await untilOutput(fixture, "database session list --view all", `${pid} .* idle +select 'caf`);
}

async function refusesToCancelWaitingCommit(fixture: Fixture): Promise<void> {
  const { primary, local, remote } = fixture;
  using client = await primary.connect();
  // The commit then waits for as long as the test likes, while the cluster stays healthy.
  await client.query("set synchronous_commit = remote_apply");
  try {
    for (const standby of [local, remote]) {
      await until(async () => {
        const { rows } = await standby.query("select pg_wal_replay_pause(); select pg_get_wal_replay_pause_state()");
        assertEquals(rows, [["paused"]]);
      }, { what: "replay pauses" });
    }

    const { pid, outcome } = await startStatement(client, "create table waits ()");
    await untilOutput(fixture, "database session list --view waiting", `${pid} .* wait standbys`);

    const refused = await tryCtl(fixture, `database session cancel ${primary.id} ${pid} --yes`);
    assertMatch(refused.err, /is waiting for synchronous standbys/);

    const { out } = await tryCtl(fixture, `database session terminate ${primary.id} ${pid} --yes`);
    assertMatch(out, /The commit is not rolled back/);
    assertMatch(await outcome, /^failed/);
    await until(() => primary.query("table waits"), { what: "others read the commit" });
  } finally {
    for (const standby of [local, remote]) {
      await standby.query("select pg_wal_replay_resume()");
    }
  }
}

async function refusesToCancelCommittingLoop(fixture: Fixture): Promise<void> {
  const { primary } = fixture;
  using client = await primary.connect();
  const { pid, outcome } = await startStatement(
    client,
    "do $$ begin loop perform pg_sleep(0.02); commit; end loop; end $$",
  );
  await untilOutput(fixture, "database session list --view running", `${pid} .* running`);

  const refusal = (await tryCtl(fixture, `database session cancel ${primary.id} ${pid} --yes`)).err;
  await primary.query(`select pg_terminate_backend(${pid})`);
  await outcome;

  assertMatch(refusal, /may be about to commit/);
}

async function restrictsReadToken(fixture: Fixture): Promise<void> {
  const { cluster, local, primary } = fixture;
  using client = await primary.connect();
  const { pid, outcome } = await startStatement(client, "begin; select 'private'");
  await outcome;

  const file = join(cluster.root, "reader");
  const { token } = JSON.parse((await tryCtl(fixture, "token create reader --permission read --json")).out);
  await Deno.writeTextFile(file, token, { mode: 0o600 });
  const ca = authorityFileOf(local.agent);
  const asReader = (line: string): Promise<CliResult> =>
    runMain(["ctl", "--api", local.agent.client.url, "--ca-file", ca, "--token-file", file, ...line.split(" ")], {
      files: { [ca]: Deno.readTextFileSync(ca) },
    });

  await until(async () => {
    assertMatch((await asReader("database session list")).out, queryHiddenMessage(pid));
    assertEquals((await asReader("database session list --json")).out.match(/private/), null);
    for (
      const line of [
        "logs",
        "health doctor",
        "health report -",
        `database session terminate ${primary.id} ${pid} --yes`,
      ]
    ) {
      assertMatch((await asReader(line)).err, /forbidden/);
    }
  }, { what: "a reader sees no statement", ...POLLING });
}

async function fixesFindings(fixture: Fixture): Promise<void> {
  const { primary, local } = fixture;
  await primary.query("select pg_create_physical_replication_slot('forgotten', true)");
  await primary.query(`create role "o'$(x)"; alter role "o'$(x)" set synchronous_commit = off`);

  assertFits80Columns(
    await untilOutput(
      fixture,
      "replication slots",
      `node${primary.id} +forgotten +physical +inactive`,
      `node${primary.id} +pgraft_${local.id} +physical +active`,
      /exit 0$/,
    ),
  );
  assertEquals(
    JSON.parse(await untilOutput(fixture, `replication slots ${primary.id} --json`, /exit 0$/)).slots.length,
    3,
  );

  assertFits80Columns(
    await untilOutput(
      fixture,
      "health doctor --strict",
      /nodes +ok\nreachability +ok/,
      /clocks +ok/,
      /hba +warning/,
      /slots +warning/,
      /exit 1$/,
    ),
  );

  const { checks }: DoctorJson = JSON.parse(
    await untilOutput(fixture, "health doctor --json", /forgotten/, /alter role/),
  );
  const commands = checks.flatMap(({ findings }) => findings).map(({ command }) => command);
  await runWithoutPassword(
    primary,
    commands.filter((command) => command.startsWith("pgraft ctl sql query")).join("\n"),
  );
  await untilOutput(fixture, "health doctor", /slots +ok/, /database +ok/);
}

/** After `pgraft init` the superuser has no password. */
function runWithoutPassword({ agent }: PgNode, script: string): Promise<string> {
  return runShellOnNode(agent, `unset PGPASSWORD\n${script}`);
}

async function findsReadOnlyDefault(fixture: Fixture): Promise<void> {
  const { primary } = fixture;
  const assertReportedAndFix = async (): Promise<void> => {
    const [finding] = await untilProblems(fixture, `read_only ${primary.id}`);
    await untilOutput(fixture, "status", /^The primary node\d is read-only and rejects writes/);
    await untilOutput(fixture, "failover status", /rejects writes/);
    await untilResponse(fixture.local, "/api/v1/cluster/status", v.object({ status: v.literal("degraded") }), () => {});
    await runWithoutPassword(primary, present(finding, "a finding").command);
    await untilProblems(fixture);
  };

  await untilOutput(fixture, "config set default_transaction_read_only=on", /exit 0$/);
  await assertReportedAndFix();

  await primary.query("alter system set default_transaction_read_only = yes");
  await primary.query("select pg_reload_conf()");
  await assertReportedAndFix();
}

async function namesHiddenWarnings(fixture: Fixture): Promise<void> {
  const { primary } = fixture;
  await primary.query(`create role "Quiet"; create role terse; alter role terse set client_min_messages = warning;
    alter role "Quiet" set client_min_messages = 'ERROR'; alter database template1 set client_min_messages = error`);
  await untilOutput(fixture, "config set client_min_messages=error", /exit 0$/);
  const untilNamed = (...expected: string[]): Promise<FindingJson[]> =>
    until(async () => {
      const { findings }: ClusterJson = JSON.parse((await tryCtl(fixture, "health --json")).out);
      const named = findings.filter(({ code }) => code === "hidden_warnings");
      assertEquals(named.map(({ title }) => title.split(" from ")[1]), expected);
      return named;
    }, { what: `health names ${expected}`, ...POLLING });

  const findings = await untilNamed("all sessions", '"Quiet"', 'all in database "template1"');

  for (const { command } of findings) await runWithoutPassword(primary, command);
  await untilNamed();
}

async function namesFrozenReceiver(fixture: Fixture): Promise<void> {
  const { remote } = fixture;
  const pid = Number((await remote.query("select pid from pg_stat_wal_receiver")).rows[0]?.[0]);

  Deno.kill(pid, "SIGSTOP");
  try {
    await untilProblems(fixture, `server ${remote.id}`);
    await untilOutput(fixture, "status", `node${remote.id} +\\S+ +standby +running`, /is not confirming WAL/);
  } finally {
    Deno.kill(pid, "SIGCONT");
  }
  await untilProblems(fixture);
}

async function acceptsDotKeys(fixture: Fixture): Promise<void> {
  for (const key of [".", ".."]) {
    await untilOutput(fixture, `kv put ${key} dots`, /exit 0$/);
    await untilOutput(fixture, `kv get ${key}`, /^dots/);
    await untilOutput(fixture, `kv delete ${key}`, /exit 0$/);
    await untilOutput(fixture, `kv get ${key}`, /does not exist/);
  }
}

async function reportsWithoutSecrets(fixture: Fixture): Promise<void> {
  const { cluster, primary, local } = fixture;

  // Put a secret into the configuration, a failed statement and an error message.
  await untilOutput(fixture, "config set archive_command=push-hunter2 app.key=hunter2hunter2", /exit 0$/);
  await assertRejects(() => primary.query("alter role nobody password\n'hunter2'"));
  await assertRejects(() => primary.query("select 'hunter2'::int"));
  await untilOutput(fixture, `logs ${primary.id} -p -n 200`, /push-hunter2/);

  const file = join(cluster.root, "report.json");
  await until(
    () =>
      runShellOnNode(
        local.agent,
        docBlock("docs/runbooks/troubleshooting.md#look") + docBlock("docs/runbooks/troubleshooting.md#read"),
      ),
    { what: "the examples succeed" },
  );
  await runShellOnNode(local.agent, docBlock("docs/runbooks/troubleshooting.md#report", { "report.json": file }));
  assertEquals(present((await Deno.stat(file)).mode, "a mode") & 0o777, 0o600);
  await untilOutput(fixture, `health report ${file}`, /does not exist yet/, /exit 1$/);

  const text = await until(async () => {
    await Deno.remove(file);
    assertEquals(JSON.parse((await tryCtl(fixture, `health report ${file} --json`)).out), { file, missing: [] });
    return await Deno.readTextFile(file);
  }, { what: "the report is complete" });

  const { secret } = JSON.parse((await tryCtl(fixture, "token secret show --json")).out);
  for (const hidden of ["hunter2", secret, local.agent.token, "SCRAM-SHA-256$"]) assert(!text.includes(hidden), hidden);
  assertMatch(text, /invalid input syntax for type integer/);
  assertEquals(JSON.parse(text).parts.members[primary.id].links.length, 4);
}

/** Waits until `ctl health` has just these problems, each given as its code and its member's ID. */
function untilProblems(fixture: Fixture, ...expected: string[]): Promise<FindingJson[]> {
  return until(async () => {
    const { findings }: ClusterJson = JSON.parse((await tryCtl(fixture, "health --json")).out);
    // The machine's disk may be nearly full, and an earlier step has broken archive_command.
    const problems = findings.filter(({ severity, code }) =>
      severity === "problem" && code !== "disk" && code !== "archive_command"
    );
    assertEquals(problems.map(({ code, member_id }) => `${code} ${member_id}`), expected);
    return problems;
  }, { what: `the problems are ${expected}`, ...POLLING });
}

/** The standbys' lost streams and the stop of writes are consequences. The pause has a cause of its own. */
async function reportsDeadPrimaryAsCause(fixture: Fixture): Promise<void> {
  const { primary } = fixture;
  await primary.kill();

  await until(async () => {
    const [unreachable] = await untilProblems(fixture, `node_unreachable ${primary.id}`, "paused null");
    assertEquals(unreachable?.consequences.map(({ code }) => code), ["not_writable", "server", "server"]);
  }, { what: "the dead primary has its consequences" });
  await untilOutput(fixture, "status", /is unreachable.*Consequences: clients cannot write/);
  await untilOutput(
    fixture,
    "metrics",
    /^(?=[^]*\npgraft_cluster_writable 0)[^]*code="not_writable".*cause="node_unreachable"/,
  );

  primary.restart();
}

/** A node's first answer must not leave out what it has not measured yet. */
async function measuresBeforeAnswering(fixture: Fixture): Promise<void> {
  const { primary, local } = fixture;
  await primary.query("select pg_create_physical_replication_slot('unread', true)");
  await local.killAgent();
  local.restart();

  const codes = await until(async () => {
    const { members, findings }: ClusterJson = await (await local.agent.client.fetch("/v1/cluster")).json();
    assert(
      members.some(({ role, state, status_message }) =>
        role === "primary" && state === "running" && status_message === null
      ),
    );
    return findings.filter(({ member_id }) => member_id === primary.id).map(({ code }) => code);
  }, { what: "the node knows the primary", ...POLLING });

  // On a busy machine the measurement may come too late, which the answer must then say.
  assert(codes.includes("slot") || codes.includes("state_unknown"), codes.join());
  await primary.query("select pg_drop_replication_slot('unread')");
}

async function worksWithOneNode(fixture: Fixture): Promise<void> {
  const { primary, local, remote } = fixture;
  await remote.kill();

  const unreachableMessage = nodeUnreachableMessage(remote.id);
  for (
    const line of [
      `logs ${remote.id}`,
      "database session list",
      "replication slots",
      "health doctor",
      `database session cancel ${remote.id} 1 --yes`,
    ]
  ) {
    await untilOutput(fixture, line, unreachableMessage, /exit 1$/);
  }

  await primary.kill();
  await untilOutput(fixture, "health doctor", /no quorum/, /clocks +incomplete/);
  await untilProblems(fixture, "no_quorum null", "paused null");
  await untilOutput(fixture, "database session list", unreachableMessage, /exit 1$/);

  const file = join(fixture.cluster.root, "alone.json");
  assertMatch((await tryCtl(fixture, `health report ${file}`)).err, new RegExp(unreachableMessage));
  const { parts } = JSON.parse(await Deno.readTextFile(file));
  assertEquals(Object.keys(parts.agent_logs), [String(local.id)]);
}

Deno.test("ctl on a standby", (t) =>
  withPgCluster({ flags: LONG_TIMEOUT_FLAGS, hba: ["host all nobody 127.0.0.1/32 trust"] }, async (cluster) => {
    const step = (name: string, run: (fixture: Fixture) => Promise<void>): Promise<boolean> =>
      t.step({
        ...needing(name, "sh"),
        fn: async () => {
          const { primary } = await cluster.settled();
          const [local, remote] = cluster.nodes.filter(({ id }) => id !== primary.id);
          assert(local && remote);
          await run({ cluster, primary, local, remote });
        },
      });

    await step("suggests commands that fix the doctor's findings", fixesFindings);
    await step("reports default_transaction_read_only, and suggests a fix", findsReadOnlyDefault);
    await step("reports a client_min_messages that hides the warning of a canceled commit", namesHiddenWarnings);
    await step("names the standby whose WAL receiver is frozen", namesFrozenReceiver);
    await step("accepts . and .. as keys", acceptsDotKeys);
    // On a busy machine a failover would end the sessions that the following steps inspect.
    await step("reports that failover is paused", async (fixture) => {
      await untilOutput(fixture, "failover pause", /exit 0$/);
      await untilOutput(fixture, "health doctor", /\$ pgraft ctl failover resume/);
    });
    await step("reads and follows any member's logs", readsLogs);
    await step("lists blocking sessions, and cancels or terminates only the one that was listed", resolvesLock);
    await step("lists sessions of a LATIN1 database", listsOtherEncodings);
    await step("refuses to cancel a commit that waits for standbys", refusesToCancelWaitingCommit);
    // A starved machine can make one round of the loop last a second.
    await step(
      "refuses to cancel a procedure that commits in a loop",
      (fixture) => until(() => refusesToCancelCommittingLoop(fixture), { what: "the cancel is refused" }),
    );
    await step("hides statements and logs from a token with the read permission", restrictsReadToken);
    await step("reports an inactive slot right after its node has started", measuresBeforeAnswering);
    await step("reports a dead primary as one finding with its consequences", reportsDeadPrimaryAsCause);
    await step("writes a support report without secrets", reportsWithoutSecrets);
    await step("names the unreachable nodes, and still reports on the others", worksWithOneNode);
  }));
