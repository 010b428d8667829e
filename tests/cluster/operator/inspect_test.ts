import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import * as v from "valibot";
import { present } from "../../../base/mod.ts";
import type { DoctorJson, SessionJson } from "../../../server/health/schemas.ts";
import type { FindingJson } from "../../../server/status/finding_schemas.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { type CliResult, type FakeIoOptions, runMain } from "../../kits/cli/cli_kit.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { runBesideNode } from "../../kits/docs/shell_kit.ts";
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

/** The operator sits at `near`, a standby, so all that concerns the primary crosses the peer connection. */
interface Scene {
  readonly cluster: PgCluster;
  readonly primary: PgNode;
  readonly near: PgNode;
  readonly far: PgNode;
}

const STATEMENT_TIMEOUT_MS = 300_000;
const POLLING = { longestPauseMs: 300 };

function socketOf({ near }: Scene): string {
  return join(near.agent.directory, "api.sock");
}

function tryCtl(scene: Scene, line: string, io: FakeIoOptions = {}): Promise<CliResult> {
  return runMain(["ctl", "--api", socketOf(scene), "-t", "60s", ...line.split(" ")], io);
}

/** Repeats a command until its output, followed by `exit CODE`, matches. */
function shows(scene: Scene, line: string, ...patterns: (string | RegExp)[]): Promise<string> {
  return until(async () => {
    const { code, out, err } = await tryCtl(scene, line);
    for (const one of patterns) {
      assertMatch(`${out}${err}exit ${code}`, new RegExp(one));
    }
    return out;
  }, { what: `${line} shows ${patterns}`, ...POLLING });
}

function assertFits(text: string): void {
  assertEquals(text.match(/^(?! +\$ ).{81}/m), null);
}

/** Starts a statement. `outcome` is what its client learns. */
async function start(client: WireConnection, sql: string): Promise<{ pid: number; outcome: Promise<string> }> {
  const { rows } = await client.query("select pg_backend_pid()");
  const outcome = client.query(sql, STATEMENT_TIMEOUT_MS).then(
    ({ warnings }) => `done${warnings}`,
    (error) => `failed: ${error.message}`,
  );
  return { pid: Number(rows[0]?.[0]), outcome };
}

async function readsLogs(scene: Scene): Promise<void> {
  const { primary } = scene;
  const log = (text: string): Promise<unknown> => primary.query(`do $$ begin raise log '%', ${text}; end $$`);
  await shows(scene, "logs -n 1000", apiReadyAtMessage(scene.near.agent.api));
  await shows(scene, `logs node${primary.id} -n 1000`, apiReadyAtMessage(primary.agent.api));
  assertEquals(JSON.parse(await shows(scene, "logs 2 -n 3 --json", /exit 0$/)).lines.length, 3);
  await shows(scene, "logs 9", /Node 9 is not a member/, /exit 1$/);
  await log("'first' || chr(27)");
  let out = "";
  let interrupt = (): void => {};
  const following = tryCtl(scene, `logs ${primary.id} --postgresql --follow`, {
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
  assertEquals((await following).code, 130);
  assertEquals(out.match(/LOG: {2}(first|second)/g)?.length, 2);
}

async function resolvesLock(scene: Scene): Promise<void> {
  const { primary } = scene;
  using holder = await primary.connect();
  using waiter = await primary.connect();
  const held = await start(holder, "begin; select pg_advisory_xact_lock(1)");
  await held.outcome;
  const { pid, outcome } = await start(waiter, `select pg_advisory_lock(1) -- ${"long ".repeat(30)}`);
  assertFits(
    await shows(
      scene,
      "database session list",
      `${held.pid} .* idle, blocking +begin`,
      `${pid} .* wait ${held.pid} +select`,
    ),
  );
  const waiting = await shows(scene, "database session list --view waiting --json", /exit 0$/);
  const sessions: SessionJson[] = JSON.parse(waiting).sessions;
  assertEquals(sessions.find((one) => one.pid === pid)?.blocked_by, [held.pid]);
  for (const kind of ["cancel", "terminate"]) {
    const stale = await primary.agent.client.fetch(`/v1/nodes/${primary.id}/${kind}`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ pid, start: "1.5" }),
    });
    assertMatch(await stale.text(), /has ended or started another statement/);
    await shows(scene, `database session ${kind} ${primary.id} ${pid}`, /use --yes/, /exit 2$/);
    await shows(scene, `database session ${kind} ${primary.id} ${pid} --dry-run`, /select pg_advisory_lock/, /exit 0$/);
  }
  await shows(
    scene,
    `database session cancel ${primary.id} ${held.pid} --yes`,
    /is not running a statement/,
    /exit 1$/,
  );
  assertEquals(
    JSON.parse((await tryCtl(scene, `database session cancel ${primary.id} ${pid} --yes --json`)).out).pid,
    pid,
  );
  assertMatch(await outcome, /^failed: .*canceling statement/);
  assertEquals(
    JSON.parse((await tryCtl(scene, `database session terminate ${primary.id} ${held.pid} --force --json`)).out).pid,
    held.pid,
  );
  await waiter.query("select pg_advisory_lock(1)");
  const own = await primary.query("select pid from pg_stat_activity where application_name like 'pgraft%'");
  for (const [pid] of own.rows) {
    await shows(scene, `database session terminate ${primary.id} ${pid} --yes`, /No session with PID/);
  }
}

async function listsOtherEncodings(scene: Scene): Promise<void> {
  await scene.primary.query("create database old encoding 'LATIN1' locale 'C' template template0");
  using client = await scene.primary.connect("old");
  await client.query("set client_encoding = 'UTF8'");
  const { pid, outcome } = await start(client, "select 'café' -- é");
  await outcome;
  await shows(scene, "database session list --view all", `${pid} .* idle +select 'caf`);
}

async function sparesWaitingCommit(scene: Scene): Promise<void> {
  const { primary, near, far } = scene;
  using client = await primary.connect();
  // The commit then waits for as long as the test likes, while the cluster stays healthy.
  await client.query("set synchronous_commit = remote_apply");
  try {
    for (const standby of [near, far]) {
      await until(async () => {
        const { rows } = await standby.query("select pg_wal_replay_pause(); select pg_get_wal_replay_pause_state()");
        assertEquals(rows, [["paused"]]);
      }, { what: "replay pauses" });
    }
    const { pid, outcome } = await start(client, "create table waits ()");
    await shows(scene, "database session list --view waiting", `${pid} .* wait standbys`);
    const refused = await tryCtl(scene, `database session cancel ${primary.id} ${pid} --yes`);
    assertMatch(refused.err, /is waiting for synchronous standbys/);
    const { out } = await tryCtl(scene, `database session terminate ${primary.id} ${pid} --yes`);
    assertMatch(out, /The commit is not rolled back/);
    assertMatch(await outcome, /^failed/);
    await until(() => primary.query("table waits"), { what: "others read the commit" });
  } finally {
    for (const standby of [near, far]) {
      await standby.query("select pg_wal_replay_resume()");
    }
  }
}

async function sparesCommittingLoop(scene: Scene): Promise<void> {
  const { primary } = scene;
  using client = await primary.connect();
  const { pid, outcome } = await start(client, "do $$ begin loop perform pg_sleep(0.02); commit; end loop; end $$");
  await shows(scene, "database session list --view running", `${pid} .* running`);
  const refusal = (await tryCtl(scene, `database session cancel ${primary.id} ${pid} --yes`)).err;
  await primary.query(`select pg_terminate_backend(${pid})`);
  await outcome;
  assertMatch(refusal, /may be about to commit/);
}

async function keepsRights(scene: Scene): Promise<void> {
  const { cluster, near, primary } = scene;
  using client = await primary.connect();
  const { pid, outcome } = await start(client, "begin; select 'private'");
  await outcome;
  const file = join(cluster.root, "reader");
  const { token } = JSON.parse((await tryCtl(scene, "token create reader --permission read --json")).out);
  await Deno.writeTextFile(file, token, { mode: 0o600 });
  const ca = authorityFileOf(near.agent);
  const asReader = (line: string): Promise<CliResult> =>
    runMain(["ctl", "--api", near.agent.client.url, "--ca-file", ca, "--token-file", file, ...line.split(" ")], {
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

async function mendsFindings(scene: Scene): Promise<void> {
  const { primary, near } = scene;
  await primary.query("select pg_create_physical_replication_slot('forgotten', true)");
  await primary.query(`create role "o'$(x)"; alter role "o'$(x)" set synchronous_commit = off`);
  assertFits(
    await shows(
      scene,
      "replication slots",
      `node${primary.id} +forgotten +physical +inactive`,
      `node${primary.id} +pgraft_${near.id} +physical +active`,
      /exit 0$/,
    ),
  );
  assertEquals(JSON.parse(await shows(scene, `replication slots ${primary.id} --json`, /exit 0$/)).slots.length, 3);
  assertFits(
    await shows(
      scene,
      "health doctor --strict",
      /nodes +ok\nreachability +ok/,
      /clocks +ok/,
      /hba +warning/,
      /slots +warning/,
      /exit 1$/,
    ),
  );
  const { checks }: DoctorJson = JSON.parse(await shows(scene, "health doctor --json", /forgotten/, /alter role/));
  const commands = checks.flatMap(({ findings }) => findings).map(({ command }) => command);
  await runWithoutPassword(primary, commands.filter((one) => one.startsWith("pgraft ctl sql query")).join("\n"));
  await shows(scene, "health doctor", /slots +ok/, /database +ok/);
}

/** After `pgraft init` the superuser has no password. */
function runWithoutPassword({ agent }: PgNode, script: string): Promise<string> {
  return runBesideNode(agent, `unset PGPASSWORD\n${script}`);
}

async function findsReadOnlyDefault(scene: Scene): Promise<void> {
  const { primary } = scene;
  const mend = async (): Promise<void> => {
    const [finding] = await untilProblems(scene, `read_only ${primary.id}`);
    await shows(scene, "status", /^The primary node\d is read-only and rejects writes/);
    await shows(scene, "failover status", /rejects writes/);
    await untilResponse(scene.near, "/api/v1/cluster/status", v.object({ status: v.literal("degraded") }), () => {});
    await runWithoutPassword(primary, present(finding, "a finding").command);
    await untilProblems(scene);
  };
  await shows(scene, "config set default_transaction_read_only=on", /exit 0$/);
  await mend();
  await primary.query("alter system set default_transaction_read_only = yes");
  await primary.query("select pg_reload_conf()");
  await mend();
}

async function namesHiddenWarnings(scene: Scene): Promise<void> {
  const { primary } = scene;
  await primary.query(`create role "Quiet"; create role terse; alter role terse set client_min_messages = warning;
    alter role "Quiet" set client_min_messages = 'ERROR'; alter database template1 set client_min_messages = error`);
  await shows(scene, "config set client_min_messages=error", /exit 0$/);
  const untilNamed = (...expected: string[]): Promise<FindingJson[]> =>
    until(async () => {
      const { findings }: ClusterJson = JSON.parse((await tryCtl(scene, "health --json")).out);
      const named = findings.filter(({ code }) => code === "hidden_warnings");
      assertEquals(named.map(({ title }) => title.split(" from ")[1]), expected);
      return named;
    }, { what: `health names ${expected}`, ...POLLING });
  const findings = await untilNamed("all sessions", '"Quiet"', 'all in database "template1"');
  for (const { command } of findings) await runWithoutPassword(primary, command);
  await untilNamed();
}

async function namesFrozenReceiver(scene: Scene): Promise<void> {
  const { far } = scene;
  const pid = Number((await far.query("select pid from pg_stat_wal_receiver")).rows[0]?.[0]);
  Deno.kill(pid, "SIGSTOP");
  try {
    await untilProblems(scene, `server ${far.id}`);
    await shows(scene, "status", `node${far.id} +\\S+ +standby +running`, /is not confirming WAL/);
  } finally {
    Deno.kill(pid, "SIGCONT");
  }
  await untilProblems(scene);
}

async function takesDotKeys(scene: Scene): Promise<void> {
  for (const key of [".", ".."]) {
    await shows(scene, `kv put ${key} dots`, /exit 0$/);
    await shows(scene, `kv get ${key}`, /^dots/);
    await shows(scene, `kv delete ${key}`, /exit 0$/);
    await shows(scene, `kv get ${key}`, /does not exist/);
  }
}

async function reportsWithoutSecrets(scene: Scene): Promise<void> {
  const { cluster, primary, near } = scene;
  await shows(scene, "config set archive_command=push-hunter2 app.key=hunter2hunter2", /exit 0$/);
  await assertRejects(() => primary.query("alter role nobody password\n'hunter2'"));
  await assertRejects(() => primary.query("select 'hunter2'::int"));
  await shows(scene, `logs ${primary.id} -p -n 200`, /push-hunter2/);
  const file = join(cluster.root, "report.json");
  await until(
    () =>
      runBesideNode(
        near.agent,
        docBlock("docs/runbooks/troubleshooting.md#look") + docBlock("docs/runbooks/troubleshooting.md#read"),
      ),
    { what: "the examples succeed" },
  );
  await runBesideNode(near.agent, docBlock("docs/runbooks/troubleshooting.md#report", { "report.json": file }));
  assertEquals(present((await Deno.stat(file)).mode, "a mode") & 0o777, 0o600);
  await shows(scene, `health report ${file}`, /does not exist yet/, /exit 1$/);
  const text = await until(async () => {
    await Deno.remove(file);
    assertEquals(JSON.parse((await tryCtl(scene, `health report ${file} --json`)).out), { file, missing: [] });
    return await Deno.readTextFile(file);
  }, { what: "the report is complete" });
  const { secret } = JSON.parse((await tryCtl(scene, "token secret show --json")).out);
  for (const hidden of ["hunter2", secret, near.agent.token, "SCRAM-SHA-256$"]) assert(!text.includes(hidden), hidden);
  assertMatch(text, /invalid input syntax for type integer/);
  assertEquals(JSON.parse(text).parts.members[primary.id].links.length, 4);
}

/** Waits until `ctl health` has just these problems, each given as its code and its member's ID. */
function untilProblems(scene: Scene, ...expected: string[]): Promise<FindingJson[]> {
  return until(async () => {
    const { findings }: ClusterJson = JSON.parse((await tryCtl(scene, "health --json")).out);
    // The machine's disk may be nearly full, and an earlier step has broken archive_command.
    const problems = findings.filter(({ severity, code }) =>
      severity === "problem" && code !== "disk" && code !== "archive_command"
    );
    assertEquals(problems.map(({ code, member_id }) => `${code} ${member_id}`), expected);
    return problems;
  }, { what: `the problems are ${expected}`, ...POLLING });
}

/** The standbys' lost streams and the stop of writes are consequences. The pause has a cause of its own. */
async function blamesDeadPrimary(scene: Scene): Promise<void> {
  const { primary } = scene;
  await primary.kill();
  await until(async () => {
    const [silent] = await untilProblems(scene, `node_unreachable ${primary.id}`, "paused null");
    assertEquals(silent?.consequences.map(({ code }) => code), ["not_writable", "server", "server"]);
  }, { what: "the dead primary has its consequences" });
  await shows(scene, "status", /is unreachable.*Consequences: clients cannot write/);
  await shows(
    scene,
    "metrics",
    /^(?=[^]*\npgraft_cluster_writable 0)[^]*code="not_writable".*cause="node_unreachable"/,
  );
  primary.restart();
}

/** A node's first answer must not leave out what it has not measured yet. */
async function measuresBeforeAnswering(scene: Scene): Promise<void> {
  const { primary, near } = scene;
  await primary.query("select pg_create_physical_replication_slot('unread', true)");
  await near.killAgent();
  near.restart();
  const codes = await until(async () => {
    const { members, findings }: ClusterJson = await (await near.agent.client.fetch("/v1/cluster")).json();
    assert(
      members.some(({ role, state, status_message }) =>
        role === "primary" && state === "running" && status_message === null
      ),
    );
    return findings.filter(({ member_id }) => member_id === primary.id).map(({ code }) => code);
  }, { what: "the node has heard of the primary", ...POLLING });
  // On a busy machine the measurement may come too late, which the answer must then say.
  assert(codes.includes("slot") || codes.includes("state_unknown"), codes.join());
  await primary.query("select pg_drop_replication_slot('unread')");
}

async function worksWithOneNode(scene: Scene): Promise<void> {
  const { primary, near, far } = scene;
  await far.kill();
  const sentence = nodeUnreachableMessage(far.id);
  for (
    const line of [
      `logs ${far.id}`,
      "database session list",
      "replication slots",
      "health doctor",
      `database session cancel ${far.id} 1 --yes`,
    ]
  ) {
    await shows(scene, line, sentence, /exit 1$/);
  }
  await primary.kill();
  await shows(scene, "health doctor", /no quorum/, /clocks +incomplete/);
  await untilProblems(scene, "no_quorum null", "paused null");
  await shows(scene, "database session list", sentence, /exit 1$/);
  const file = join(scene.cluster.root, "alone.json");
  assertMatch((await tryCtl(scene, `health report ${file}`)).err, new RegExp(sentence));
  const { parts } = JSON.parse(await Deno.readTextFile(file));
  assertEquals(Object.keys(parts.agent_logs), [String(near.id)]);
}

Deno.test("an operator who looks for trouble through one node", (t) =>
  withPgCluster({ flags: LONG_TIMEOUT_FLAGS, hba: ["host all nobody 127.0.0.1/32 trust"] }, async (cluster) => {
    const step = (name: string, run: (scene: Scene) => Promise<void>): Promise<boolean> =>
      t.step({
        ...needing(name, "sh"),
        fn: async () => {
          const { primary } = await cluster.settled();
          const [near, far] = cluster.nodes.filter(({ id }) => id !== primary.id);
          assert(near && far);
          await run({ cluster, primary, near, far });
        },
      });
    await step("mends the doctor's findings with its commands", mendsFindings);
    await step("learns of a read-only default, and mends it", findsReadOnlyDefault);
    await step("learns whose defaults hide the warning of a cancelled wait", namesHiddenWarnings);
    await step("learns which standby's WAL receiver is frozen", namesFrozenReceiver);
    await step("uses the keys . and ..", takesDotKeys);
    // On a busy machine a failover would end the sessions that the steps look at.
    await step("is told of a pause", async (scene) => {
      await shows(scene, "failover pause", /exit 0$/);
      await shows(scene, "health doctor", /\$ pgraft ctl failover resume/);
    });
    await step("reads and follows any member's logs", readsLogs);
    await step("sees who blocks whom, and signals only what was shown", resolvesLock);
    await step("sees sessions in a database of another encoding", listsOtherEncodings);
    await step("can't cancel a commit that waits for standbys", sparesWaitingCommit);
    // A starved machine can make one round of the loop last a second.
    await step(
      "can't cancel a procedure that commits in a loop",
      (scene) => until(() => sparesCommittingLoop(scene), { what: "the cancel is refused" }),
    );
    await step("sees no statement and no log with the right to read", keepsRights);
    await step("learns of an unread slot from a node that has just started", measuresBeforeAnswering);
    await step("gets one finding for a dead primary", blamesDeadPrimary);
    await step("gets a report without secrets", reportsWithoutSecrets);
    await step("learns which members are dead, and sees the rest", worksWithOneNode);
  }));
