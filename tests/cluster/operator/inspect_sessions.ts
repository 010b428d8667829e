/**
 * Steps of inspect_test.ts for `ctl logs` and `ctl database session`. The steps of one function run in order.
 *
 * ctl connects to the standby `local`. `untilOutput()` repeats a command until regular expressions match its output,
 * followed by `exit CODE`.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import type { SessionJson } from "../../../server/health/schemas.ts";
import { type CliResult, runMain } from "../../kits/cli/cli_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { authorityFileOf, type PgNode, type WireConnection } from "../../kits/postgres/mod.ts";
import { step } from "../../kits/steps.ts";
import {
  assertFits80Columns,
  ctlJson,
  type Fixture,
  POLLING,
  tryCtl,
  untilOutput,
  untilSuccess,
} from "./inspect_fixture.ts";

const STATEMENT_TIMEOUT_MS = 300_000;
const EXIT_INTERRUPTED = 130;

/** Starts a statement without waiting for it. `outcome` resolves to "done" or "failed: ERROR". */
async function startStatement(client: WireConnection, sql: string): Promise<{ pid: number; outcome: Promise<string> }> {
  const { rows } = await client.query("select pg_backend_pid()");
  const outcome = client.query(sql, STATEMENT_TIMEOUT_MS).then(
    ({ warnings }) => `done${warnings}`,
    (error) => `failed: ${error.message}`,
  );
  return { pid: Number(rows[0]?.[0]), outcome };
}

/** Runs a statement, and returns the PID of its session. */
async function finishStatement(client: WireConnection, sql: string): Promise<number> {
  const { pid, outcome } = await startStatement(client, sql);
  await outcome;
  return pid;
}

/** Writes the value of an SQL expression to PostgreSQL's log. */
async function raiseLog(node: PgNode, expression: string): Promise<void> {
  await node.query(`do $$ begin raise log '%', ${expression}; end $$`);
}

/** A command that runs until it is interrupted or disposed of. */
interface RunningCtl extends Disposable {
  output(): string;
  /** Acts as Ctrl-C, and returns the command's result. */
  interrupt(): Promise<CliResult>;
}

function startCtl(fixture: Fixture, line: string): RunningCtl {
  let output = "";
  let onInterrupt = (): void => {};
  const result = tryCtl(fixture, line, {
    onOut: (text) => output = text,
    onListen: (listener) => onInterrupt = listener,
  });
  return {
    output: () => output,
    interrupt(): Promise<CliResult> {
      onInterrupt();
      return result;
    },
    [Symbol.dispose]: () => onInterrupt(),
  };
}

export async function runLogSteps(t: Deno.TestContext, fixture: Fixture): Promise<void> {
  const { primary, local } = fixture;

  await step(t, "shows the local node's log by default", async () => {
    await untilOutput(fixture, "logs -n 1000", `code=api_listening.*${local.agent.api}`);
  });

  await step(t, "shows another node's log", async () => {
    await untilOutput(fixture, `logs node${primary.id} -n 1000`, `code=api_listening.*${primary.agent.api}`);
  });

  await step(t, "shows no more lines than -n asks for", async () => {
    const { lines } = JSON.parse(await untilSuccess(fixture, "logs 2 -n 3 --json"));

    assertEquals(lines.length, 3);
  });

  await step(t, "fails for an unknown node", async () => {
    await untilOutput(fixture, "logs 9", /Node 9 is not a member/, /exit 1$/);
  });

  const escapeCharacter = "chr(27)";
  await raiseLog(primary, `'first' || ${escapeCharacter}`);
  using following = startCtl(fixture, `logs ${primary.id} --postgresql --follow`);

  await step(t, "--follow shows a past line of PostgreSQL, with its control characters escaped", async () => {
    await until(() => assertMatch(following.output(), /LOG: {2}first\\u001b/), { what: "the past line" });
  });

  await step(t, "--follow shows a new line", async () => {
    await raiseLog(primary, "'second'");

    await until(() => assertMatch(following.output(), /LOG: {2}second/), { what: "the new line" });
  });

  await step(t, "--follow ends at Ctrl-C without having repeated a line", async () => {
    const { code } = await following.interrupt();

    assertEquals(code, EXIT_INTERRUPTED);
    assertEquals(following.output().match(/LOG: {2}(first|second)/g), ["LOG:  first", "LOG:  second"]);
  });
}

/** Steps for the safeguards that `cancel` and `terminate` share. None of them affects the session `pid`. */
async function runSafeguardSteps(t: Deno.TestContext, fixture: Fixture, verb: string, pid: number): Promise<void> {
  const { primary } = fixture;
  const line = `database session ${verb} ${primary.id} ${pid}`;

  await step(t, `${verb} is refused for another statement than the one that was listed`, async () => {
    // A request names the statement by its start time. This one is long past.
    const response = await primary.agent.client.fetch(`/v1/nodes/${primary.id}/${verb}`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ pid, start: "1.5" }),
    });

    assertMatch(await response.text(), /has ended or started another statement/);
  });

  await step(t, `${verb} needs a confirmation`, async () => {
    await untilOutput(fixture, line, /use --yes/, /exit 2$/);
  });

  await step(t, `${verb} --dry-run shows the statement`, async () => {
    await untilOutput(fixture, `${line} --dry-run`, /select pg_advisory_lock/, /exit 0$/);
  });
}

/** Steps with one session that is idle while it holds a lock, and another that waits for that lock. */
export async function runLockSteps(t: Deno.TestContext, fixture: Fixture): Promise<void> {
  const { primary } = fixture;
  using holder = await primary.connect();
  using waiter = await primary.connect();
  const holderPid = await finishStatement(holder, "begin; select pg_advisory_xact_lock(1)");
  const waiting = await startStatement(waiter, `select pg_advisory_lock(1) -- ${"long ".repeat(30)}`);
  const holderTarget = `${primary.id} ${holderPid}`;

  await step(t, "list shows who waits for whom, within 80 columns", async () => {
    const holderRow = `${holderPid} .* idle, blocking +begin`;
    const waiterRow = `${waiting.pid} .* wait ${holderPid} +select`;

    assertFits80Columns(await untilOutput(fixture, "database session list", holderRow, waiterRow));
  });

  await step(t, "list --json has the blocking session", async () => {
    const output = await untilSuccess(fixture, "database session list --view waiting --json");

    const sessions: SessionJson[] = JSON.parse(output).sessions;
    assertEquals(sessions.find(({ pid }) => pid === waiting.pid)?.blocked_by, [holderPid]);
  });

  await runSafeguardSteps(t, fixture, "cancel", waiting.pid);
  await runSafeguardSteps(t, fixture, "terminate", waiting.pid);

  await step(t, "cancel fails for an idle session", async () => {
    await untilOutput(
      fixture,
      `database session cancel ${holderTarget} --yes`,
      /is not running a statement/,
      /exit 1$/,
    );
  });

  await step(t, "cancel ends the waiting statement", async () => {
    const canceled = await ctlJson<SessionJson>(fixture, `database session cancel ${primary.id} ${waiting.pid} --yes`);

    assertEquals(canceled.pid, waiting.pid);
    assertMatch(await waiting.outcome, /^failed: .*canceling statement/);
  });

  await step(t, "terminate frees the lock of the idle session", async () => {
    const terminated = await ctlJson<SessionJson>(fixture, `database session terminate ${holderTarget} --force`);

    assertEquals(terminated.pid, holderPid);
    await waiter.query("select pg_advisory_lock(1)");
  });

  await step(t, "terminate does not see pgraft's own sessions", async () => {
    const { rows } = await primary.query("select pid from pg_stat_activity where application_name like 'pgraft%'");

    for (const [pid] of rows) {
      await untilOutput(fixture, `database session terminate ${primary.id} ${pid} --yes`, /No session with PID/);
    }
  });
}

export async function assertListsLatin1Session(fixture: Fixture): Promise<void> {
  await fixture.primary.query("create database old encoding 'LATIN1' locale 'C' template template0");
  using client = await fixture.primary.connect("old");
  await client.query("set client_encoding = 'UTF8'");

  // PostgreSQL keeps the statement's text in the database's encoding, where é is not valid UTF-8.
  const pid = await finishStatement(client, "select 'café' -- é");

  await untilOutput(fixture, "database session list --view all", `${pid} .* idle +select 'caf`);
}

/** Pauses WAL replay on a standby, until `stack` is disposed of. */
async function pauseReplay(stack: AsyncDisposableStack, standby: PgNode): Promise<void> {
  stack.defer(async () => void await standby.query("select pg_wal_replay_resume()"));
  await until(async () => {
    const { rows } = await standby.query("select pg_wal_replay_pause(); select pg_get_wal_replay_pause_state()");
    assertEquals(rows, [["paused"]]);
  }, { what: "replay pauses" });
}

export async function runWaitingCommitSteps(t: Deno.TestContext, fixture: Fixture): Promise<void> {
  const { primary, local, remote } = fixture;
  using client = await primary.connect();
  // With remote_apply and replay paused, the commit waits for as long as the test likes, in a healthy cluster.
  await client.query("set synchronous_commit = remote_apply");
  await using stack = new AsyncDisposableStack();
  await pauseReplay(stack, local);
  await pauseReplay(stack, remote);
  const { pid, outcome } = await startStatement(client, "create table waits ()");

  await step(t, "is listed as waiting", async () => {
    await untilOutput(fixture, "database session list --view waiting", `${pid} .* wait standbys`);
  });

  await step(t, "cannot be canceled, since its client would take that for a replicated commit", async () => {
    const { err } = await tryCtl(fixture, `database session cancel ${primary.id} ${pid} --yes`);

    assertMatch(err, /is waiting for synchronous standbys/);
  });

  await step(t, "can be terminated, which does not roll it back", async () => {
    const { out } = await tryCtl(fixture, `database session terminate ${primary.id} ${pid} --yes`);

    assertMatch(out, /The commit is not rolled back/);
    assertMatch(await outcome, /^failed/);
    await until(() => primary.query("table waits"), { what: "others read the commit" });
  });
}

/** Starts a procedure that commits every 20 ms, tries to cancel it, and returns the error of ctl. */
async function cancelCommittingLoop(fixture: Fixture): Promise<string> {
  const { primary } = fixture;
  using client = await primary.connect();
  const loop = "do $$ begin loop perform pg_sleep(0.02); commit; end loop; end $$";
  const { pid, outcome } = await startStatement(client, loop);
  await untilOutput(fixture, "database session list --view running", `${pid} .* running`);

  const { err } = await tryCtl(fixture, `database session cancel ${primary.id} ${pid} --yes`);

  await primary.query(`select pg_terminate_backend(${pid})`);
  await outcome;
  return err;
}

export function assertRefusesToCancelCommittingLoop(fixture: Fixture): Promise<void> {
  // A starved machine can make one round of the loop last a second, and then the cancel is allowed.
  return until(async () => assertMatch(await cancelCommittingLoop(fixture), /may be about to commit/), {
    what: "the cancel is refused",
  });
}

/** Creates a token with the read permission, and returns a function that runs ctl with it. */
async function createReader(fixture: Fixture): Promise<(line: string) => Promise<CliResult>> {
  const { cluster, local: { agent } } = fixture;
  const { token } = await ctlJson<{ token: string }>(fixture, "token create reader --permission read");
  const tokenFile = join(cluster.root, "reader");
  await Deno.writeTextFile(tokenFile, token, { mode: 0o600 });
  const caFile = authorityFileOf(agent);
  const files = { [caFile]: await Deno.readTextFile(caFile) };
  const connection = ["--api", agent.client.url, "--ca-file", caFile, "--token-file", tokenFile];
  return (line) => runMain(["ctl", ...connection, ...line.split(" ")], { files });
}

export async function runReadTokenSteps(t: Deno.TestContext, fixture: Fixture): Promise<void> {
  const { primary } = fixture;
  using client = await primary.connect();
  const pid = await finishStatement(client, "begin; select 'private'");
  const asReader = await createReader(fixture);

  await step(t, "sees a session, but not its statement", () =>
    until(async () => {
      assertMatch((await asReader("database session list")).out, new RegExp(`${pid} .*permission denied`));
      assertNotMatch((await asReader("database session list --json")).out, /private/);
    }, { what: "the session is listed without its statement", ...POLLING }));

  await step(t, "is forbidden the logs, the diagnostics and the termination of a session", async () => {
    const terminate = `database session terminate ${primary.id} ${pid} --yes`;

    for (const line of ["logs", "health doctor", "health report -", terminate]) {
      await until(async () => assertMatch((await asReader(line)).err, /forbidden/), {
        what: `${line} is forbidden`,
        ...POLLING,
      });
    }
  });
}
